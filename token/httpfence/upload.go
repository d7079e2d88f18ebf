package httpfence

import "net/http"

// removingUploads returns a handler that calls next, and then removes the temporary files of a
// multipart form that next has parsed. The server does that only for its own request, and the guard
// passes on a copy.
//
// A form that was parsed before the guard stays, because an earlier middleware may still need it.
func removingUploads(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		wasParsed := r.MultipartForm != nil
		defer func() {
			if !wasParsed && r.MultipartForm != nil {
				_ = r.MultipartForm.RemoveAll() // the handler may have moved a file
			}
		}()
		next.ServeHTTP(w, r)
	})
}
