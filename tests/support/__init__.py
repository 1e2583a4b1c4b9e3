"""What several tests share, and the programs that they start.

The modules here serve tests of any subject. Each folder serves one subject, which its ``__init__.py`` names.
"""
