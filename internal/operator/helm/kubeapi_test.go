package helm

import (
	"encoding/pem"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestABusyAPIServerIsAskedAgain(t *testing.T) {
	for _, c := range []struct {
		status, times, wantRequests int
		wantRefusal                 bool
	}{
		{http.StatusTooManyRequests, 2, 3, false},
		{http.StatusServiceUnavailable, 2, 3, false},
		{http.StatusTooManyRequests, 1000, maxRetries + 1, true},
		{http.StatusConflict, 1, 1, true},
		{http.StatusForbidden, 1, 1, true},
	} {
		var requests atomic.Int64
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), `"a":"b"`) {
				t.Errorf("the body is %q", body)
			}
			if requests.Add(1) <= int64(c.times) {
				w.Header().Set("Retry-After", "0")
				http.Error(w, `{"message": "not now"}`, c.status)
			}
		}))
		defer server.Close()
		dir := t.TempDir()
		ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
		for name, content := range (files{"namespace": []byte("ns"), "token": []byte("secret"), "ca.crt": ca}) {
			testenv.Must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		}
		api, err := OpenKube(server.Listener.Addr().String(), dir)
		testenv.Must(t, err)

		err = api.Annotate(t.Context(), configMapKind, "roster", map[string]string{"a": "b"})
		refusal, isRefused := errors.AsType[*KubeRefusalError](err)
		if (err != nil) != c.wantRefusal || (err != nil && (!isRefused || refusal.Message != "not now")) {
			t.Errorf("%+v: %v", c, err)
		}
		if got := requests.Load(); got != int64(c.wantRequests) {
			t.Errorf("%+v: %d requests", c, got)
		}
	}
}
