import zmq

with zmq.Context() as context, context.socket(zmq.REQ) as services, context.socket(zmq.SUB) as readings:
    services.connect("tcp://127.0.0.1:5557")
    services.send_multipart([b"price", b'["bolt", 3]'])
    print(b" ".join(services.recv_multipart()).decode())

    readings.connect("tcp://127.0.0.1:5556")
    readings.subscribe("sensor.")
    print(b" ".join(readings.recv_multipart()).decode())
