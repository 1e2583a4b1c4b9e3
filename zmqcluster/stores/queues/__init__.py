"""The tables of stored queues, and the transactions on them. bus/stored_queues has the programs' side.

    zmqcluster_queues     a row for each queue, with its topics
    zmqcluster_messages   a row for each message, with its value
    zmqcluster_tasks      a row for each message that a queue has yet to handle. It is written with the message

    records.py      what is stored, and a consumer's leases, outcomes, requests and answers
    database.py     the interface of a connection, and of its transactions
    store.py        ``QueueStore``: migrates the store, and has the connections
    definitions.py  creates a queue, and gives the queue the messages that are retained
    appending.py    the transaction of a producer: stores messages with their tasks
    exchange.py     the transaction of a consumer: saves outcomes, renews leases and fetches. Its statements are in
                    exchange_sqlite.py and exchange_postgres.py
    retention.py    deletes the messages that have expired
    summary.py      counts and lists the messages for operators, and reads the messages that have errors
    progress.py     exact counts of a queue, the status of a message or a batch, and whether the queue is finished
    repairs.py      retries, drops and cancels messages, and changes and deletes queues

The connections are in stores/sqlite and stores/postgres.
"""
