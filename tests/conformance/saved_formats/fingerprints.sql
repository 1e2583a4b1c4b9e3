BEGIN TRANSACTION;
CREATE TABLE zmqcluster_mail (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    id BLOB NOT NULL,
    sender_kind TEXT NOT NULL,
    sender_name TEXT NOT NULL,
    due_ms INTEGER,
    body BLOB NOT NULL
);
CREATE TABLE zmqcluster_messages (
    number integer PRIMARY KEY,
    scope text NOT NULL,
    topic text NOT NULL,
    id text NOT NULL,
    publisher text NOT NULL,
    time_ms bigint NOT NULL,
    expires_ms bigint NOT NULL,
    status text NOT NULL,
    headers text NOT NULL,
    value blob NOT NULL,
    UNIQUE (id, topic, scope)
);
CREATE TABLE zmqcluster_numbers (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    writer TEXT NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID;
CREATE TABLE zmqcluster_queues (
    id bigint PRIMARY KEY,
    scope text NOT NULL,
    name text NOT NULL,
    is_ordered integer NOT NULL,
    version bigint NOT NULL,
    since_ms bigint NOT NULL,
    backfilled bigint NOT NULL,
    backfill_end bigint NOT NULL,
    topics text NOT NULL,
    UNIQUE (scope, name)
);
CREATE TABLE zmqcluster_rows (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    life INTEGER NOT NULL,
    collection TEXT NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
);
INSERT INTO "zmqcluster_rows" VALUES('saved fingerprints','rows',5756947871359838834,'zc.replies',X'0000000024BF0C55EDDDC262F81091FCBE695046FE8F223C',X'91D5C4ECB7151D89FFFFFFFF01');
INSERT INTO "zmqcluster_rows" VALUES('saved fingerprints','rows',5756947871359838834,'zc.replies',X'00000000A653CE85F1FE95911FF0D2F0C848BD2FFE8F223C',X'5C3ADFD0A1151F89FFFFFFFE02');
INSERT INTO "zmqcluster_rows" VALUES('saved fingerprints','rows',5756947871359838834,'zc.replies',X'000000001E96AADB162174580586F83494E79DA1FE8F223C',X'988D3CD3AD72B6E6FFFFFFFD03');
CREATE TABLE zmqcluster_stage (is_new INTEGER NOT NULL);
CREATE TABLE zmqcluster_state (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    revision INTEGER NOT NULL,
    writer TEXT NOT NULL,
    version INTEGER NOT NULL,
    state BLOB,
    wake_ms INTEGER,
    PRIMARY KEY (kind, name)
);
INSERT INTO "zmqcluster_state" VALUES('saved fingerprints','rows',1886554923219288067,'<nonode@nohost 3.0> 460584698024078#000000000003',1,X'83A77A632E6C696665CF4FE4C9965ED82A72AC7A632E6F6E63652E726F77739A0003000000000018CF154FF88B3D0CAF7DCE001D0314AB63616C6C735F636F756E7403',NULL);
INSERT INTO "zmqcluster_state" VALUES('saved fingerprints','state',3,'<a@h 1.5>',1,X'84AA7A632E7265706C69657383A5706C61696E01A7646563696D616C02A66E657374656403A77A632E6F6E6365C4481B15430FE799B91AFE8F223C91D5C4EC00000000000000009B10FC9A0A1DB457FE8F223C5C3ADFD00000000000000000763AE68B9BD4D709FE8F223C988D3CD30000000000000000B47A632E6F6E63652E66696E6765727072696E7473C4247EB8EEB4BB2942E548EAE2762203D6952FB0BF515EEAE076F5F0553221718D90528D4919AB63616C6C735F636F756E7403',NULL);
CREATE TABLE zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL, migrations INTEGER);
INSERT INTO "zmqcluster_store" VALUES('38069cffd928c73cca911ce25432b6e6',2,7);
CREATE TABLE zmqcluster_tasks (
    number bigint NOT NULL,
    queue bigint NOT NULL,
    state text NOT NULL DEFAULT 'waiting',
    due_ms bigint NOT NULL DEFAULT 0,
    failed_count bigint NOT NULL DEFAULT 0,
    is_suspect integer NOT NULL DEFAULT 0,
    token bigint NOT NULL DEFAULT 0,
    beat bigint NOT NULL DEFAULT 0,
    holder text NOT NULL DEFAULT '',
    error text NOT NULL DEFAULT '',
    PRIMARY KEY (number, queue)
) WITHOUT ROWID;
CREATE INDEX zmqcluster_alarms ON zmqcluster_state (kind, wake_ms, name)
WHERE wake_ms IS NOT NULL;
CREATE UNIQUE INDEX zmqcluster_mail_ids ON zmqcluster_mail (kind, name, id);
CREATE INDEX zmqcluster_mail_due ON zmqcluster_mail (kind, due_ms, name, id);
CREATE INDEX zmqcluster_mail_delayed ON zmqcluster_mail (kind, name, due_ms)
WHERE due_ms <> 0;
CREATE INDEX zmqcluster_entries ON zmqcluster_rows (collection, kind, key, name)
WHERE life = 0;
CREATE VIEW zmqcluster_index AS
SELECT kind, collection AS index_name, name AS key, CAST(value AS TEXT) AS columns FROM zmqcluster_rows
WHERE life = 0 AND substr(collection, 1, 3) <> 'zc.' AND (kind, collection) NOT IN (
    SELECT c.kind, listed.key FROM zmqcluster_rows c, json_each(CAST(c.value AS TEXT), '$.indexes') AS listed
    WHERE c.life = 0 AND c.collection = 'zc.catalog' AND json_extract(listed.value, '$.status') IS NOT 'complete'
);
CREATE INDEX zmqcluster_expiry ON zmqcluster_messages (status, expires_ms);
CREATE INDEX zmqcluster_next ON zmqcluster_tasks (queue, state, due_ms, number);
CREATE INDEX zmqcluster_backfills ON zmqcluster_queues (backfill_end);
COMMIT;
