"""An HTTP request for tests that poll a server until it is ready."""

from urllib.error import HTTPError
from urllib.request import urlopen


def http_body(request, **options):
    """Return the body of the response, or raise what ``urlopen`` raises.

    An HTTPError holds its response open. If nothing closes it, its ResourceWarning fails whichever test is running.
    """
    try:
        with urlopen(request, **options) as response:
            return response.read()
    except HTTPError as error:
        error.close()
        raise
