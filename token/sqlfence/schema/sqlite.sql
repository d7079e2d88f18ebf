-- sqlfence schema for SQLite, version 1.

-- The schema version, which lets an older program detect a newer schema.
CREATE TABLE IF NOT EXISTS palisade_schema (
    version INTEGER NOT NULL PRIMARY KEY
);

-- The highest accepted token of each resource. Deleting a row allows stale
-- writes to that resource.
CREATE TABLE IF NOT EXISTS palisade_fence (
    resource TEXT COLLATE BINARY NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (typeof(token) = 'integer' AND token > 0)
);

-- The idempotency key and result of each completed write. Deleting a row allows
-- the write to be applied again. The "at" column is in Unix milliseconds.
CREATE TABLE IF NOT EXISTS palisade_operation (
    resource TEXT COLLATE BINARY NOT NULL,
    operation TEXT COLLATE BINARY NOT NULL,
    token BIGINT NOT NULL CHECK (typeof(token) = 'integer' AND token > 0),
    value BLOB NOT NULL,
    at INTEGER NOT NULL,
    PRIMARY KEY (resource, operation)
);

CREATE INDEX IF NOT EXISTS palisade_operation_at ON palisade_operation (at);

INSERT INTO palisade_schema (version) VALUES (1) ON CONFLICT (version) DO NOTHING;
