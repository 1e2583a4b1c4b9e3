"""Adapters with which other frameworks use the Bus in place of Redis.

Each needs the extra of its name.

    channels.py  ``ChannelLayer``, for Django Channels
    socketio.py  ``Manager`` and ``AsyncManager``, for python-socketio
"""
