package httpfence

import (
	"fmt"
	"net/http"

	"github.com/palisade-go/palisade/internal/guard"
)

// checkAnswer returns the error that a Transport reports in place of resp, or nil. repeated says
// that req was sent more than once.
func checkAnswer(req *http.Request, resp *http.Response, repeated bool) error {
	if !isWrite(req) {
		return checkReadAnswer(req, resp)
	}
	if err := checkWriteAnswer(req, resp, repeated); err != nil {
		return guard.UnknownOutcome(err)
	}
	return nil
}

// checkReadAnswer returns ErrNoGuard if resp reports the state of a resource, and no guard has seen
// req. Without this rule:
//
//  1. A new holder reads a counter. A cache or a route without a guard answers, so the fence stays.
//  2. The old holder increments the counter, and the guard accepts that.
//  3. The new holder writes its own increment of the value that it has read, and one is lost.
func checkReadAnswer(req *http.Request, resp *http.Response) error {
	fetches := req.Method == "" || req.Method == http.MethodGet || req.Method == http.MethodHead
	if !fetches || !reportsState(resp.StatusCode) {
		return nil
	}
	const bypass = "bypass the cache for requests that have a " + TokenHeader
	if !hasToken(req, resp) {
		return fmt.Errorf("%w: status %d without the request's %s: a cache, a login page or a route without a guard has answered the read, "+
			"the handler has failed or panicked, or a gateway drops the header: %s, guard the route, or use another client for it",
			ErrNoGuard, resp.StatusCode, TokenHeader, bypass)
	}
	if hasOtherNonce(req, resp) {
		return fmt.Errorf("%w: status %d with the %s of another read: a cache has answered: %s",
			ErrNoGuard, resp.StatusCode, NonceHeader, bypass)
	}
	return nil
}

// reportsState reports whether a read with this status tells a resource's content, or its absence.
func reportsState(status int) bool {
	return isSuccess(status) || status == http.StatusNotModified || status == http.StatusNotFound || status == http.StatusGone
}

func isSuccess(status int) bool {
	return http.StatusOK <= status && status < http.StatusMultipleChoices
}

// hasToken reports whether resp carries the token of req.
func hasToken(req *http.Request, resp *http.Response) bool {
	return resp.Header.Get(TokenHeader) == req.Header.Get(TokenHeader)
}

// hasOtherNonce reports whether resp is the response to another read than req. The token does not
// show that, because all reads of one holder have the same:
//
//  1. A holder reads a counter. A cache stores the response, because it ignores "no-store", or
//     because a handler has replaced that header through Gin's ResponseWriter.
//  2. The holder increments the counter, and reads it again.
//  3. The cache answers with the old value and the right token, so the next increment is lost.
//
// A response without a nonce is accepted. The guard of an earlier release returns none, and all
// reads would fail until it was upgraded.
func hasOtherNonce(req *http.Request, resp *http.Response) bool {
	nonce := resp.Header.Get(NonceHeader)
	return nonce != "" && nonce != req.Header.Get(NonceHeader)
}

// checkWriteAnswer returns an error if resp neither proves that the write req is done, nor
// reports a failure, nor asks to send it elsewhere. Without this rule:
//
//  1. A client sends a PUT. It reaches a route without a guard, or a middleware sends a login
//     page, or redirects to one.
//  2. The caller sees status 200, although the write was not fenced, or not applied.
//
// A redirect proves nothing even with the token, because a router or middleware behind the guard
// may have sent it in place of the handler.
func checkWriteAnswer(req *http.Request, resp *http.Response, repeated bool) error {
	const advice = "check the URL and the credentials; a handler must answer a write with a 2xx status"
	status := resp.StatusCode
	switch {
	case resp.Request != nil && !isWrite(resp.Request):
		// A Base that wraps an http.Client, as retrying ones do, follows redirects itself.
		return fmt.Errorf("a redirect has turned the %s into a %s: %s", req.Method, resp.Request.Method, advice)
	case repeated && isProblem(resp) && !hasToken(req, resp):
		// Error would report that the write was not applied, which holds only for the last copy. A
		// problem with the token is the handler's own.
		return fmt.Errorf("status %d for a request that was sent again: an earlier copy may have been applied", status)
	case status >= http.StatusBadRequest:
		return nil
	case status == http.StatusTemporaryRedirect, status == http.StatusPermanentRedirect:
		if !canFollow(req, resp) {
			return fmt.Errorf("status %d cannot be followed: that needs a Location, and Request.GetBody if there is a body", status)
		}
		return nil
	case !isSuccess(status):
		return fmt.Errorf("status %d with Location %.200q: %s", status, resp.Header.Get("Location"), advice)
	case !hasToken(req, resp):
		return fmt.Errorf("%w: status %d without the request's %s: the route has no guard, "+
			"the handler has failed or panicked, a login page has answered, or a gateway drops the header", ErrNoGuard, status, TokenHeader)
	}
	return nil
}

// canFollow reports whether an http.Client can repeat req at the location that resp names.
func canFollow(req *http.Request, resp *http.Response) bool {
	first := firstRequest(req)
	canResendBody := first.Body == nil || first.Body == http.NoBody || first.GetBody != nil
	return canResendBody && resp.Header.Get("Location") != ""
}

// isWrite reports whether a client's request has an unsafe method. An empty method means GET.
func isWrite(req *http.Request) bool { return req.Method != "" && !safeMethod(req) }
