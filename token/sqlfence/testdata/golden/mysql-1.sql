-- sqlfence schema for MySQL and MariaDB, version 1.

-- The schema version, which lets an older program detect a newer schema.
CREATE TABLE IF NOT EXISTS palisade_schema (
    version INTEGER NOT NULL PRIMARY KEY
) ENGINE = InnoDB;

-- The highest accepted token of each resource. Deleting a row allows stale
-- writes to that resource. VARBINARY keeps names distinct that differ only in
-- case, accents or trailing spaces. Every fenced transaction increments the
-- revision, which lets the next one detect an outdated snapshot.
CREATE TABLE IF NOT EXISTS palisade_fence (
    resource VARBINARY(512) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL CHECK (token > 0),
    revision BIGINT NOT NULL DEFAULT 1
) ENGINE = InnoDB;

-- The idempotency key and result of each completed write. Deleting a row allows
-- the write to be applied again. The "at" column is in UTC.
CREATE TABLE IF NOT EXISTS palisade_operation (
    resource VARBINARY(512) NOT NULL,
    operation VARBINARY(255) NOT NULL,
    token BIGINT NOT NULL CHECK (token > 0),
    value MEDIUMBLOB NOT NULL,
    at DATETIME(6) NOT NULL,
    PRIMARY KEY (resource, operation),
    INDEX palisade_operation_at (at)
) ENGINE = InnoDB;

INSERT INTO palisade_schema (version) VALUES (1) ON DUPLICATE KEY UPDATE version = version;
