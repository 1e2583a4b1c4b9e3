"""Values, schedulers and samples of the wire format for the tests of the compiled core."""
