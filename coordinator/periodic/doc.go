// Package periodic commits the results of a job exactly once for each period, and in order. It
// works on every database and driver of package sqlfence.
//
// Every process calls [Runner.Run]. When a period is due, the process that gets the job's key does
// the work. It saves the results in a guarded transaction, which also advances the job's row in the
// table palisade_job. See the [guide].
//
// A row of your own tables can commit after the period of its timestamp was saved. So let the save
// mark the rows that it counts, as the example does. The next period then takes a late one.
//
// # How a period runs
//
//  1. Each process reads the row without the key, and sleeps until the next period is due. So an
//     idle job costs the cluster nothing, and a process that cannot reach the database takes no
//     key.
//  2. It tries the key. The winner reads the row again, in a guarded transaction. That raises the
//     fence, so no earlier holder can commit from then on.
//  3. The winner checks that the period is due by its own clock, by the database's and by its
//     token, which follows the median of the members' clocks. So one correct clock keeps a period
//     from running early.
//  4. It calls the job's work, outside any transaction.
//  5. In one guarded transaction, it advances the row and saves the results. The update requires
//     the row of step 2. Otherwise a failover of the database that has lost the previous period
//     would leave a gap, and an operator's edit would be overwritten.
//
// [guide]: https://github.com/palisade-go/palisade/blob/main/docs/guides/jobs.md
package periodic
