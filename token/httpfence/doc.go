// Package httpfence checks fencing tokens on HTTP requests.
//
// [Guard] is middleware for your service. [Transport] adds a lease's token to a
// client's requests. A Guard keeps its state in a [Store], usually the durable one
// in package diskstore.
//
// # Headers
//
// A request carries its token in Fencing-Token, in decimal. It may carry an
// Idempotency-Key, written as an RFC 9651 string or display string, or as
// unquoted visible ASCII without comma, semicolon, quote or backslash. Neither
// header may be repeated.
//
// The handler gets the headers that the guard has checked. The guard removes other
// spellings of its headers, such as Fencing_Token, their names from Connection, and
// all request trailers. It rejects a request whose resource would change if a proxy
// removed the headers that Connection names, or a server merged similar ones.
//
// In a response, Fencing-Token is the token with which the request was applied,
// and "Idempotent-Replayed: true" marks a replay.
//
// # Writes
//
// The guard handles a write in these steps, and reports any rejection as a
// [Problem]:
//
//  1. Validate the headers and the resource name (400, 428).
//  2. Read the whole body (400, 408, 413, 503).
//  3. Lock the resource (503).
//  4. Look up the idempotency key. If it was used for a different request, reject
//     this one (422). If it is known, raise the fence and replay the stored
//     response, or report that there is none (409).
//  5. Check the token against the fence (412).
//  6. If the token is higher, call [Config.Verify] (400, 503). Store the new fence
//     and a pending record for the key.
//  7. Run the handler.
//  8. Store the response.
//  9. Unlock the resource and send the response.
//
// The fence is therefore durable before the handler runs, and stays raised if the
// handler fails. No replay can contradict a response that a client has received.
//
// A record stays pending after a crash, a handler panic, a store failure or
// [OutcomeUnknown]. Retries then get an outcome-unknown problem and the handler
// does not run again. To recover, inspect the resource, then use a new key or
// call [Guard.Prune]. See also [Config.Idempotent].
//
// # Reads
//
// A read is a request for which [Config.Safe] reports true. A read without a token
// is passed through unchecked. A read with a token is rejected if the token is
// stale and otherwise raises the fence. Once a holder has read through its
// Transport, earlier holders can therefore no longer write.
//
// A read with "Fencing-Shared: true" (see [Transport.Shared]) is checked but does
// not raise the fence. Its handler runs with the resource locked, so shared reads
// of one resource run one at a time and have the same limits as writes. A write
// with this header is rejected (400).
//
// # Handlers
//
// The context of a write is canceled after [Config.HandlerTimeout], but not when
// the client disconnects or a newer token arrives, since the write could be half
// done. The resource stays locked until the handler returns. Panics propagate to
// the server.
//
// With an idempotency key, the response is buffered until it is stored, so Flush
// and 1xx responses are unavailable. Trailers are replayed; cookies are not.
// Without a key, the response is streamed. Writes can never use Hijack.
// If the client does not read the response, writes to it fail after
// [Config.ResponseTimeout]. That needs a ResponseWriter that supports deadlines; see
// [net/http.ResponseController].
//
// # Limitations
//
// Tokens are not credentials. Any client can read a stored response by repeating
// its request. Authenticate requests before they reach the guard.
//
// Unless [Config.Verify] rejects it, a token that
// is too high locks out all holders until [Guard.ResetFence] is called.
//
// Stale writes can succeed if a resource has two guards or two names (see
// [ByPath]), if requests can bypass the guard, or if the store is lost. If a
// handler calls another service, a call that timed out may still complete after
// the next holder's.
package httpfence
