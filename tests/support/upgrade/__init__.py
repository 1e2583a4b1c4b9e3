"""Programs that run on this release and on earlier ones. ../releases.py finds their interpreters."""
