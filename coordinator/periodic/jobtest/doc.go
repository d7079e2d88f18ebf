// Package jobtest tests package periodic against real databases. It is a separate module so that
// users of Palisade do not depend on the drivers.
//
// By default the tests use SQLite, in process. They also use the servers in PALISADE_POSTGRES and
// PALISADE_MYSQL, if those are set as for token/sqlfence/drivertest.
package jobtest
