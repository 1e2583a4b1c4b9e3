"""The PostgreSQL tables of releases 0.1.0 and 0.2.0, as their guide had them, for the role ``shop``."""

STATES_DDL = """
CREATE TABLE zmqcluster_state (
    kind text NOT NULL,
    name text NOT NULL,
    revision bigint NOT NULL,
    writer text NOT NULL,
    version integer NOT NULL,
    state bytea,
    wake_ms bigint,
    PRIMARY KEY (kind, name)
);
CREATE INDEX zmqcluster_alarms ON zmqcluster_state (kind, wake_ms) WHERE wake_ms IS NOT NULL;
CREATE TABLE zmqcluster_store (id text NOT NULL, format integer NOT NULL);

GRANT SELECT, INSERT, UPDATE, DELETE ON zmqcluster_state TO shop;
GRANT SELECT, INSERT ON zmqcluster_store TO shop;
"""
ROWS_DDL = """
CREATE TABLE zmqcluster_rows (
    kind text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    long_name text COLLATE "C",
    life bigint NOT NULL,
    collection text COLLATE "C" NOT NULL,
    key bytea NOT NULL,
    value bytea NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
) WITH (autovacuum_vacuum_scale_factor = 0.02);
CREATE TABLE zmqcluster_mail (
    kind text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    long_name text COLLATE "C",
    id bytea NOT NULL,
    sender_kind text NOT NULL,
    sender_name text NOT NULL,
    due_ms bigint,
    body bytea NOT NULL,
    PRIMARY KEY (kind, name, id)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_limit = 2000,
    vacuum_index_cleanup = on, vacuum_truncate = off
);
CREATE INDEX zmqcluster_due ON zmqcluster_mail (kind, name, due_ms) WHERE due_ms IS NOT NULL;
CREATE TABLE zmqcluster_stage (stage text PRIMARY KEY);

GRANT SELECT, INSERT, UPDATE, DELETE ON zmqcluster_rows, zmqcluster_mail, zmqcluster_stage TO shop;
GRANT UPDATE ON zmqcluster_store TO shop;
"""
OF_0_1 = f"{STATES_DDL} INSERT INTO zmqcluster_store VALUES ('first', 1), ('second', 1);"  # two nodes began together
OF_0_2 = f"{OF_0_1} {ROWS_DDL}"
