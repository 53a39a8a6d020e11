package server

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"flotilla/client/protocol"
)

func TestWaitingNodeSaysWhyOnlyToThoseWhoMayAsk(t *testing.T) {
	const why = "no majority in keyspace shop"
	token := Config{Token: []byte("secret")}
	for name, c := range map[string]struct {
		cfg         Config
		url, bearer string
		code        int
		tells       bool
	}{
		"alive":          {token, "http://127.0.0.1/livez", "", http.StatusOK, false},
		"not ready":      {Config{}, "http://127.0.0.1/readyz", "", http.StatusServiceUnavailable, false},
		"a local name":   {Config{LocalNames: true}, "http://127.0.0.1/v1/status", "", http.StatusOK, true},
		"another name":   {Config{LocalNames: true}, "http://a.test/v1/status", "", http.StatusServiceUnavailable, false},
		"the token":      {token, "http://a.test/v1/status", "secret", http.StatusOK, true},
		"a wrong token":  {token, "http://127.0.0.1/v1/status", "guess", http.StatusServiceUnavailable, false},
		"no certificate": {Config{ClientCerts: true}, "http://127.0.0.1/v1/status", "", http.StatusServiceUnavailable, false},
	} {
		handler := WaitingHandler(c.cfg, "test", protocol.NodeStatus{ID: 2}, func() error { return errors.New(why) })
		request, answer := httptest.NewRequest(http.MethodGet, c.url, nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "Bearer "+c.bearer)
		handler.ServeHTTP(answer, request)
		if answer.Code != c.code || strings.Contains(answer.Body.String(), why) != c.tells {
			t.Errorf("%s: %d %s", name, answer.Code, answer.Body)
		}
	}
}
