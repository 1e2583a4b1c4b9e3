"""Detection of mail that a restore has left behind.

A dump from before release 0.2 has no table of mail, so ``pg_restore --clean`` takes the states back, and keeps the
letters that later states have sent. Such a dump brings back format 1, and keeps ``zmqcluster_stage`` too, which every
later dump replaces. A store of format 2 therefore gets a mark in that table. At format 1 the mark is left over, and so
is the mail.
"""

from zmqcluster.stores.migrations import FORMAT
from zmqcluster.stores.postgres.connection import Statement

PROBLEM = (
    "its states were restored from a dump from before release 0.2, and zmqcluster_mail has messages that were sent "
    "later. They would be handled without the changes that sent them, so nothing is read or saved. If nodes of 0.2 "
    "have served since that restore, keep their data, and only DELETE FROM zmqcluster_stage. Otherwise complete the "
    "restore with: TRUNCATE zmqcluster_rows, zmqcluster_mail, zmqcluster_stage"
)
IS_UPGRADED = f"(SELECT max(format) >= {FORMAT} FROM zmqcluster_store)"
IS_MARKED = "EXISTS (SELECT FROM zmqcluster_stage WHERE stage = 'upgraded')"


def _may(privilege: str, table: str) -> str:
    return f"has_table_privilege(to_regclass('zmqcluster_{table}'), '{privilege}')"


# The inner condition has one snapshot, in case the store is being upgraded.
_CHECK = f"""IF {_may("SELECT", "stage")} AND {_may("SELECT", "mail")} AND NOT {IS_UPGRADED} THEN
    IF NOT {IS_UPGRADED} AND {IS_MARKED} AND EXISTS (SELECT FROM zmqcluster_mail) THEN RAISE '{PROBLEM}'; END IF;
END IF"""
_MARK = f"""IF {_may("SELECT", "stage")} AND {_may("INSERT", "stage")} AND {_may("DELETE", "stage")}
    AND current_setting('transaction_read_only') = 'off'
    AND (SELECT coalesce(max(format), 0) FROM zmqcluster_store) <= {FORMAT}
THEN
    IF {IS_UPGRADED} AND NOT {IS_MARKED} THEN
        INSERT INTO zmqcluster_stage VALUES ('upgraded') ON CONFLICT DO NOTHING;
    ELSIF {IS_MARKED} AND NOT {IS_UPGRADED} THEN
        DELETE FROM zmqcluster_stage WHERE stage = 'upgraded';
    END IF;
END IF"""
CHECK = f"DO $$ BEGIN {_CHECK}; END $$"
CHECK_AND_MARK = f"DO $$ BEGIN {_CHECK}; {_MARK}; END $$"  # without mail, a mark that is left over is removed
BEFORE_READ = Statement(CHECK, is_needed=Statement("SELECT true FROM zmqcluster_store WHERE format < $1", [FORMAT]))
