// Package httpfence checks fencing tokens on HTTP requests.
//
// [Guard] is middleware for your service. [Transport] adds a lease's token to a client's requests.
// A Guard keeps one number for each resource, its fence, in a [Store]. That is usually a
// [DiskStore]. [Guard.PruneFences] deletes the fences that are no longer used.
//
// # Headers
//
// A request carries its token in Fencing-Token, in decimal. The header must not be repeated. The
// response to a request that has passed the check carries the same header, unless the handler
// panics. A write is done only if its response has a 2xx status and that header; see [Transport].
//
// The handler gets the headers that the guard has checked. The guard removes other
// spellings of its headers, such as Fencing_Token, their names from Connection, and
// all request trailers. It rejects a request whose resource would change if a proxy
// removed the headers that Connection names, or a server merged similar ones.
//
// # Writes
//
// The guard handles a write in these steps, and reports any rejection as a
// [Problem]:
//
//  1. Validate the headers and the resource name (400, 428).
//  2. Read the whole body (400, 408, 413, 503).
//  3. Lock the resource (503).
//  4. Check the token against the fence (412, 503).
//  5. If the token is higher, call [Config.Verify] and store the new fence (400, 503).
//  6. Run the handler.
//  7. Unlock the resource.
//
// The fence is therefore durable before the handler runs, and stays raised if the
// handler fails.
//
// The guard does not deduplicate requests: a retry with a token that is not stale runs the
// handler again. Make writes idempotent, or deduplicate them in the handler, which can record a
// request in the same transaction as its effects.
//
// # Reads
//
// A read is a request for which [Config.Safe] reports true. A read without a token
// is passed through unchecked. A read with a token is rejected if the token is
// stale and otherwise raises the fence. Once a holder has read through its
// Transport, earlier holders can therefore no longer write. A [Transport] refuses content that
// comes without its token.
//
// A cache must pass on every read that has a token. To keep it from storing the response, the guard
// sends "Cache-Control: no-store" in place of the handler's value. A cache may ignore that, and a
// handler can replace it by bypassing the guard's ResponseWriter, as in Gin. So a Transport also
// sends a random value in Fencing-Nonce. The guard returns it, and the Transport refuses a response
// that has another. The guard adds no header to the response to a read without a token.
//
// A read with "Fencing-Shared: true" (see [Transport.Shared]) is checked but does
// not raise the fence. Its handler runs with the resource locked, so shared reads
// of one resource run one at a time and have the same limits as writes. A write
// with this header is rejected (400).
//
// # Handlers
//
// The context of a write is canceled after [Config.HandlerTimeout], but not when
// the client disconnects, an outer middleware's deadline passes or a newer token
// arrives, since the write could be half done. The resource stays locked until the
// handler returns.
//
// Panics propagate to the server. Once the handler of a write or a read has panicked, only a
// response with a status of 400 or more carries the token. If the response has already begun with a
// 2xx status, the guard aborts it. Like the limit below, that needs write deadlines. If a
// middleware behind the guard recovers the panic, the guard notices it only if a deferred call
// begins the response, so put the recovery before the guard.
//
// A timeout that abandons its handler, such as [net/http.TimeoutHandler], must be outside the
// guard. Inside, it would return while the handler still runs, and that handler could write after
// the next holder. See [Guard.Wrap] for the cases that the guard detects.
//
// The response is streamed, and a write or a shared read cannot use Hijack.
// If the client does not read the response, writes to it fail after
// [Config.ResponseTimeout]. That needs a ResponseWriter that supports deadlines; see
// [net/http.ResponseController]. It applies only to the ResponseWriter that the guard passes on,
// and only until the handler returns. If the handler sends no status, neither does the guard, so a
// router can still send the handler's error. The exception is a handler whose context has ended,
// for which the guard sends 504. It also does so in place of a late 200 without a body, which a
// router may have sent for that handler.
//
// # Limitations
//
// Tokens are not credentials. Authenticate requests before they reach the guard.
//
// Unless [Config.Verify] rejects it, a token that
// is too high locks out all holders until [Guard.ResetFence] is called.
//
// Stale writes can succeed if a resource has two guards or two names (see
// [ByPath]), if requests can bypass the guard, or if the store is lost. If a
// handler calls another service, a call that timed out may still complete after
// the next holder's.
package httpfence
