package etcdcaller

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"

	"flotilla/internal/admin/ops"
	"flotilla/server/etcd"
)

// BrowserResponse is a decoded JSON answer of etcd.Server.Browse, the HTTP handler for looking
// through a keyspace's keys. It combines fields of several kinds of answer, so only some are set.
//
// Next is the value of the parameter "from" that gives the next page of keys. Older is the value of
// the parameter "revision" that gives the page of earlier versions, or 0 if there is none.
// Compacted says that a compaction has removed the earlier versions.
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

// Browse calls s.Browse without a network, and decodes its answer. path has the form KEYSPACE/WHAT.
// The request is a GET, or a POST if body is not empty. It appears to come from 127.0.0.1. Each
// function in edits may change the request, including that address, before it is served.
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
