// Package drivertest tests sqlfence and pgxfence against real databases. It is a
// separate module so that users of Palisade do not depend on the drivers.
//
// By default the tests use SQLite, in process. The integration tier adds the
// PostgreSQL server whose superuser connection string is in PALISADE_POSTGRES:
//
//	PALISADE_TEST=integration PALISADE_POSTGRES='host=/var/run/postgresql user=postgres' go test
//
// It also adds the MySQL or MariaDB server in PALISADE_MYSQL, a go-sql-driver DSN
// such as root@unix(/run/mysqld/mysqld.sock)/. Optional tests use PALISADE_MYSQL_CLUSTER,
// the DSN of a node of Galera or of multi-primary Group Replication.
//
// Each test creates and drops its own schema. If a variable is unset, its tests
// are skipped, or fail if CI is set. The mattn/go-sqlite3 tests need cgo.
package drivertest
