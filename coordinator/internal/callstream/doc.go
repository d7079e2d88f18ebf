// Package callstream carries the calls of a partition.Service between processes, on the cluster's
// port. It never repeats a request, and it tells whether a failed one may have arrived.
//
// Each process has one [Hub]. A caller keeps one netstream.Stream to each service of each owner,
// and all its calls share that stream.
//
// # Wire format
//
// The data of the handshake is a hello. The listener accepts it only if it is the node that the
// hello names, in the cluster that it names. An address alone would not do, because another process
// or deployment can get the address of an owner that has crashed.
//
// A frame is a sequence of CBOR messages: [Request]s from the dialer, and [Answer]s from the
// listener. An answer has the ID of its request, and answers can come in any order. Unknown keys
// are ignored. Package wire has the rules for changing a message.
//
// # Closing a stream
//
// Only the dialer knows whether a request is on its way. If the listener closed a healthy stream,
// the caller of that request could not know that it has not run. So:
//
//  1. A listener that stops sends an answer with the ID 0, and goes on answering.
//  2. The dialer retires the stream: it puts no further call on it.
//  3. The dialer closes the stream once no call waits for an answer.
//
// A frozen dialer would never do that, so the listener closes the stream after closeTimeout.
//
// A stream also breaks when a certificate expires. Before that, the dialer opens another one, and
// retires the first.
//
// # Overload
//
// Only a few handlers that compute start in each round of Go's scheduler, so that a flood cannot
// delay the renewal of the process's leases. A call that has not started in half of its time is
// refused. See [Hub.awaitProcessor].
//
// On a stream, messages of similar size share a queue, and each queue gets an equal share of the
// bytes. So large calls cannot stall the small ones. A message is dropped once its deadline has
// passed. See [queue].
//
// # Memory
//
// A process has one budget for the calls that it makes, and one for the calls that it has accepted
// and their answers. A call that does not fit is refused. Large requests cannot use the last eighth
// of a budget, which keeps room for small ones.
//
// The size of an answer is known only once its call has run. If it does not fit then, the outcome
// is unknown. Small requests can fill the whole budget, so answers also have a reserve, which no
// request can use. A stream that has a backlog of large answers can use neither the last part of
// the reserve nor the budget's last eighth. Otherwise one slow caller would cost all others their
// answers, and leave no room for their requests.
package callstream
