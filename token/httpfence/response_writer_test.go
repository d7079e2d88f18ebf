package httpfence_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/httpfence"
)

func TestResponseWriter_CanFlushButNotHijack(t *testing.T) {
	release := make(chan struct{})
	s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Query().Get("mode") {
		case "nothing":
			return
		case "forbidden":
			if _, _, err := http.NewResponseController(w).Hijack(); err == nil {
				panic("hijacked")
			}
			w.Header().Del(httpfence.TokenHeader)
			w.WriteHeader(http.StatusForbidden)
			return
		}
		w.(http.Flusher).Flush()
		<-release
		_, _ = io.WriteString(w, "end")
	})
	resp, err := s.server.Client().Do(call{token: 5}.request(context.Background(), s.server.URL))
	require.NoError(t, err)
	require.Equal(t, "5", resp.Header.Get(httpfence.TokenHeader))
	close(release)
	r, err := read(resp)
	require.NoError(t, err)
	require.Equal(t, "end", r.body)
	require.Equal(t, "5", s.do(call{token: 5, path: "/documents/7?mode=nothing"}).header.Get(httpfence.TokenHeader))
	r = s.do(call{token: 5, path: "/documents/7?mode=forbidden"})
	require.Equal(t, 403, r.status)
	require.Equal(t, "5", r.header.Get(httpfence.TokenHeader))
}

// answerLate imitates Echo with the guard as one of its middleware. The router keeps the
// ResponseWriter that the guard gave to handler. After the guard has returned or panicked, the
// router calls answer with that writer, as Echo calls its error handler.
func answerLate(guard *httpfence.Guard, handler http.HandlerFunc, answer func(http.ResponseWriter)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var kept http.ResponseWriter
		defer func() {
			_ = recover()
			if kept != nil {
				answer(kept)
			}
		}()
		guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			kept = w
			handler(w, r)
		})).ServeHTTP(w, r)
	})
}

func sendFailure(w http.ResponseWriter) { http.Error(w, "failed", http.StatusInternalServerError) }

// silentHandlers send no final status.
var silentHandlers = map[string]http.HandlerFunc{
	"return":        func(http.ResponseWriter, *http.Request) {},
	"panic":         func(http.ResponseWriter, *http.Request) { panic("a fault") },
	"informational": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) },
}

func TestResponseWriter_RouterAnswersLate(t *testing.T) {
	for name, handler := range silentHandlers {
		t.Run(name, func(t *testing.T) {
			s := newService(t, httpfence.Config{})
			s.listen(answerLate(s.guard, handler, sendFailure))
			write := call{token: 5}
			sharedRead := call{method: "GET", token: 5, header: http.Header{httpfence.SharedHeader: {"true"}}}
			for _, c := range []call{write, sharedRead} {
				r := s.do(c)
				require.Equal(t, http.StatusInternalServerError, r.status)
				require.Equal(t, "failed\n", r.body)
				require.Equal(t, "5", r.header.Get(httpfence.TokenHeader))
			}
		})
	}
}

// deferredStatus imitates the ResponseWriter of Gin, which records the last status and sends it
// with the body.
type deferredStatus struct {
	http.ResponseWriter
	status  int
	written bool
}

func (w *deferredStatus) Status() int { return w.status }

func (w *deferredStatus) Written() bool { return w.written }

func (w *deferredStatus) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *deferredStatus) WriteHeader(status int) { w.status = status }

func (w *deferredStatus) Write(p []byte) (int, error) {
	w.Flush()
	return w.ResponseWriter.Write(p)
}

func (w *deferredStatus) Flush() {
	if !w.written {
		w.written = true
		w.ResponseWriter.WriteHeader(w.status)
	}
}

// In Gin, a handler sets its status on the router's ResponseWriter, and not on the guard's.
func TestResponseWriter_KeepsStatusOfRouter(t *testing.T) {
	for name, send := range map[string]func(router, guard http.ResponseWriter){
		"nothing":             func(_, _ http.ResponseWriter) {},
		"body through router": func(router, _ http.ResponseWriter) { _, _ = io.WriteString(router, "failed") },
		"body through guard":  func(_, guard http.ResponseWriter) { _, _ = io.WriteString(guard, "failed") },
		"flush through guard": func(_, guard http.ResponseWriter) { guard.(http.Flusher).Flush() },
	} {
		t.Run(name, func(t *testing.T) {
			recorder := httptest.NewRecorder()
			router := &deferredStatus{ResponseWriter: recorder}
			guarded := newService(t, httpfence.Config{}).guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				router.WriteHeader(http.StatusInternalServerError)
				send(router, w)
			}))
			guarded.ServeHTTP(router, call{token: 5}.request(t.Context(), "http://service"))
			router.Flush()
			require.Equal(t, http.StatusInternalServerError, recorder.Code)
			require.Equal(t, "5", recorder.Result().Header.Get(httpfence.TokenHeader))
		})
	}
}

func TestResponseWriter_LateAnswerThroughRouter(t *testing.T) {
	for want, answer := range map[int]func(http.ResponseWriter){
		http.StatusOK:             func(w http.ResponseWriter) { _, _ = io.WriteString(w, "done") },
		http.StatusNoContent:      func(w http.ResponseWriter) { w.WriteHeader(http.StatusNoContent) },
		http.StatusGatewayTimeout: func(http.ResponseWriter) {},
	} {
		synctest.Test(t, func(t *testing.T) {
			router := &deferredStatus{ResponseWriter: httptest.NewRecorder(), status: http.StatusOK}
			guarded := newService(t, httpfence.Config{}).guard.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				<-r.Context().Done()
				answer(router)
			}))
			guarded.ServeHTTP(router, call{token: 5}.request(t.Context(), "http://service"))
			require.Equal(t, want, router.status)
		})
	}
}

func TestResponseWriter_PanicAfterAnswerThroughRouter(t *testing.T) {
	for _, written := range []bool{false, true} {
		s := newService(t, httpfence.Config{})
		s.listen(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			router := &deferredStatus{ResponseWriter: w, status: http.StatusCreated}
			defer func() {
				_ = recover()
				sendFailure(router)
			}()
			s.guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				if written {
					router.Flush()
				}
				panic("a fault")
			})).ServeHTTP(router, r)
		}))
		r, err := s.try(t.Context(), call{token: 5})
		if written {
			require.ErrorIs(t, err, io.EOF)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, http.StatusInternalServerError, r.status)
	}
}

func TestResponseWriter_RestoresTokenHeader(t *testing.T) {
	for name, send := range map[string]func(http.ResponseWriter){
		"nothing": func(http.ResponseWriter) {},
		"body":    func(w http.ResponseWriter) { _, _ = io.WriteString(w, "text") },
		"flush":   func(w http.ResponseWriter) { w.(http.Flusher).Flush() },
	} {
		t.Run(name, func(t *testing.T) {
			s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, _ *http.Request) {
				clear(w.Header())
				send(w)
			})
			r := s.do(call{token: 5})
			require.Equal(t, http.StatusOK, r.status)
			require.Equal(t, "5", r.header.Get(httpfence.TokenHeader))
		})
	}
}
