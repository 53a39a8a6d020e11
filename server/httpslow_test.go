package server

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/format/kvwire"
	"flotilla/internal/testutil/testenv"
)

// slowBody is a body that comes over a slow link.
type slowBody struct {
	left     int
	interval time.Duration // per chunk
}

func (b *slowBody) Read(p []byte) (int, error) {
	if b.left == 0 {
		return 0, io.EOF
	}
	<-time.After(b.interval)
	n := min(len(p), b.left, 64<<10)
	b.left -= n
	return n, nil
}

// TestSlowUpload: the time that a value takes to arrive does not count towards the timeout of the
// write, so a slow link can still write a value.
func TestSlowUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serverOver(&fakeHost{id: 1, b: newBackend(1)}, Config{})
		w := httptest.NewRecorder()
		body := &slowBody{
			left:     kvwire.MaxValueBytes,
			interval: 2 * httpTimeout / (kvwire.MaxValueBytes / (64 << 10)),
		}
		s.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/v1/kv/a", body))
		if w.Code != http.StatusOK {
			t.Errorf("%d %s", w.Code, w.Body)
		}
		testenv.NoError(t, s.Close(t.Context()))
	})
}

// slowReader is a client that takes a minute to read an answer.
type slowReader struct{ http.ResponseWriter }

func (slowReader) Write(p []byte) (int, error) {
	time.Sleep(time.Minute)
	return len(p), nil
}

// Stalled clients hold a bounded amount of memory together. Small values pass them, and large ones
// wait their turn.
func TestLargeBodiesShareOneBound(t *testing.T) {
	for _, method := range []string{http.MethodPut, http.MethodGet} {
		synctest.Test(t, func(t *testing.T) {
			h := serverOver(&fakeHost{id: 1, b: newBackend(1)}, Config{}).Handler()
			send := func(method, key string, size, want int) {
				t.Helper()
				w := httptest.NewRecorder()
				h.ServeHTTP(w, httptest.NewRequest(method, kvPrefix+key, &slowBody{left: size}))
				if w.Code != want {
					t.Errorf("%s %s: %d %.100q", method, key, w.Code, w.Body)
				}
			}
			send(http.MethodPut, "large", maxBody, 200)
			for range bodyBytes / maxBody {
				go h.ServeHTTP(
					slowReader{httptest.NewRecorder()},
					httptest.NewRequest(method, kvPrefix+"large", &slowBody{left: 2 * smallBody}),
				)
			}

			synctest.Wait()
			send(http.MethodPut, "small", smallBody, 200)
			send(http.MethodGet, "small", 0, 200)
			send(method, "large", maxBody, 503)
			time.Sleep(time.Minute - httpTimeout - time.Second)
			send(method, "large", maxBody, 200)
		})
	}
}
