"""The application as the manual advises it for uvicorn."""

from channels.layers import get_channel_layer
from chat import application

application = get_channel_layer().bus.wrap(application)
