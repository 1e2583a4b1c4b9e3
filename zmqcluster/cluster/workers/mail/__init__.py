"""The ways to send a letter: ``on_commit`` and ``enqueue``. otp/durable/letters/ commits and delivers it."""
