-- sqlfence schema for PostgreSQL, version 1.

-- The schema version, which lets an older program detect a newer schema.
CREATE TABLE IF NOT EXISTS palisade_schema (
    version integer NOT NULL PRIMARY KEY
);

-- The highest accepted token of each resource. Deleting a row allows stale
-- writes to that resource.
-- The "C" collation keeps the index valid when an operating system upgrade
-- changes locale sort orders.
CREATE TABLE IF NOT EXISTS palisade_fence (
    resource text COLLATE "C" NOT NULL PRIMARY KEY,
    token bigint NOT NULL CHECK (token > 0)
);

-- The idempotency key and result of each completed write. Deleting a row allows
-- the write to be applied again.
CREATE TABLE IF NOT EXISTS palisade_operation (
    resource text COLLATE "C" NOT NULL,
    operation text COLLATE "C" NOT NULL,
    token bigint NOT NULL CHECK (token > 0),
    value bytea NOT NULL,
    at timestamptz NOT NULL,
    PRIMARY KEY (resource, operation)
);

CREATE INDEX IF NOT EXISTS palisade_operation_at ON palisade_operation (at);

INSERT INTO palisade_schema (version) VALUES (1) ON CONFLICT (version) DO NOTHING;
