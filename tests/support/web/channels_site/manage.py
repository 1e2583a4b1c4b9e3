"""A chat with the structure of Channels' tutorial. The tests copy it, and add the manual's CHANNEL_LAYERS."""

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line()
