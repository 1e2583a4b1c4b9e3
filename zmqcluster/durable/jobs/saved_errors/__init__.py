"""The stored form of a step's exception, so that each attempt takes the same ``except`` branch as the first.

    (the names of its classes, its text, {attribute: encoded value}, the members of a group)

Release 0.3 unpacks exactly these four fields, so all else is in the attribute DETAILS. writer.py chooses what is
stored, secrets.py masks it, and reader.py builds the copy.
"""

from zmqcluster.durable.jobs.saved_errors.reader import decode_error
from zmqcluster.durable.jobs.saved_errors.secrets import text_of
from zmqcluster.durable.jobs.saved_errors.writer import encode_error

__all__ = ["decode_error", "encode_error", "text_of"]
