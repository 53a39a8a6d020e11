package etcdcaller

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"

	"flotilla/internal/admin/ops"
	"flotilla/server/etcd"
)

// BrowserResponse has the fields of all answers of the browser of keys.
type BrowserResponse struct {
	Keys []struct {
		Key, Value []byte
		ValueBytes int `json:"value_bytes"`
	}
	Next           []byte
	Older          int64
	Compacted      bool
	Token, Message string
	Space          ops.Space
}

// Browse asks as a local caller of the HTTP port, unless an edit changes that. A body makes the
// request a POST.
func Browse(s *etcd.Server, path, body string, edits ...func(*http.Request)) (response BrowserResponse) {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	r := httptest.NewRequest(method, "http://localhost/"+path, strings.NewReader(body))
	r.RemoteAddr = "127.0.0.1:1"
	for _, edit := range edits {
		edit(r)
	}
	mux, w := http.NewServeMux(), httptest.NewRecorder()
	mux.HandleFunc("/{keyspace}/{what}", s.Browse)
	mux.ServeHTTP(w, r)
	mustValue(0, json.Unmarshal(w.Body.Bytes(), &response))
	return response
}
