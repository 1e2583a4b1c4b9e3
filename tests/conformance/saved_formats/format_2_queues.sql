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
INSERT INTO "zmqcluster_messages" VALUES(1,'docs','documents.new','handled','front@h',1798862489957,1798948889957,'matched','{"tenant": "\u00e9"}',X'81A57072696365C7010830');
INSERT INTO "zmqcluster_messages" VALUES(2,'docs','documents.new','failed','front@h',1798862489970,1798948889970,'matched','{"tenant": "\u00e9"}',X'81A57072696365C7010831');
INSERT INTO "zmqcluster_messages" VALUES(3,'docs','documents.new','running','front@h',1798862490000,1798948890000,'matched','{"tenant": "\u00e9"}',X'81A57072696365C7010832');
INSERT INTO "zmqcluster_messages" VALUES(4,'docs','documents.new','waiting','front@h',1798862490004,1798948890004,'matched','{"tenant": "\u00e9"}',X'81A57072696365C7010833');
INSERT INTO "zmqcluster_messages" VALUES(5,'docs','invoices.new','unmatched','front@h',1798862490012,1798948890012,'unmatched','',X'C40100');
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
INSERT INTO "zmqcluster_queues" VALUES(7676933510614011728,'docs','audit',1,1669809575335920440,-1152919705744357088,0,0,'["documents.*"]');
INSERT INTO "zmqcluster_queues" VALUES(755974191046702177,'docs','workers',0,1669809575335920440,-1152919705744357043,0,0,'["documents.*"]');
CREATE TABLE zmqcluster_rows (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    life INTEGER NOT NULL,
    collection TEXT NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (kind, name, life, collection, key)
);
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
CREATE TABLE zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL, migrations INTEGER);
INSERT INTO "zmqcluster_store" VALUES('d131de082f6cb48c53e435f32e4228ba',2,7);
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
INSERT INTO "zmqcluster_tasks" VALUES(1,7676933510614011728,'waiting',0,0,0,0,0,'','');
INSERT INTO "zmqcluster_tasks" VALUES(2,755974191046702177,'failed',0,1,0,4,4,'worker@h 460508797267978 4780e725769e16e6 75cdb4a5b491','ValueError: no paper');
INSERT INTO "zmqcluster_tasks" VALUES(2,7676933510614011728,'waiting',0,0,0,0,0,'','');
INSERT INTO "zmqcluster_tasks" VALUES(3,755974191046702177,'running',7,0,0,7,7,'worker@h 460508797267978 4780e725769e16e6 75cdb4a5b491','');
INSERT INTO "zmqcluster_tasks" VALUES(3,7676933510614011728,'waiting',0,0,0,0,0,'','');
INSERT INTO "zmqcluster_tasks" VALUES(4,755974191046702177,'waiting',0,0,0,0,0,'','');
INSERT INTO "zmqcluster_tasks" VALUES(4,7676933510614011728,'waiting',0,0,0,0,0,'','');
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
