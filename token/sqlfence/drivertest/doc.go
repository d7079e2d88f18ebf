// Package drivertest tests sqlfence against real databases. It is a separate
// module so that users of Palisade do not depend on the drivers.
//
// By default the tests use SQLite, in process. The integration tier adds the
// PostgreSQL server whose superuser connection string is in PALISADE_POSTGRES:
//
//	PALISADE_TEST=integration PALISADE_POSTGRES='host=/var/run/postgresql user=postgres' go test
//
// Each test creates and drops its own schema. If the variable is unset, the
// PostgreSQL tests are skipped, or fail if CI is set.
package drivertest
