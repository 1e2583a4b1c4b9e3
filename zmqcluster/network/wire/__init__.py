"""The formats of the frames that nodes exchange. The envelopes and messages of processes are in native/.

    frames.py            the kinds of frames, and the layout of gossip
    control_messages.py  the frames of sessions and of the failure detector
    msgpack_codec.py     the codec of control messages
    udp_probe.py         the datagrams that probe a suspected peer
"""
