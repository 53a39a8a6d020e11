package main

import (
	"cmp"
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"flotilla"
)

// timeout limits each request but a feed, because a call waits for as long as it has no leader.
const timeout = 10 * time.Second

var errNoRecord = errors.New("no such key")

// api serves the store over HTTP. Any node answers for any shard.
type api struct{ node *flotilla.Host }

func (a api) register(mux *http.ServeMux) {
	mux.Handle("GET /shards", limited(a.list))
	mux.Handle("PUT /shards/{shard}", limited(a.create))
	mux.Handle("DELETE /shards/{shard}", limited(a.drop))
	mux.Handle("GET /shards/{shard}/keys/{key...}", limited(a.inShard(getKey)))
	mux.Handle("PUT /shards/{shard}/keys/{key...}", limited(a.inShard(putKey)))
	mux.Handle("DELETE /shards/{shard}/keys/{key...}", limited(a.inShard(deleteKey)))
	mux.Handle("GET /shards/{shard}/feed", a.inShard(feed))
}

func (a api) list(w http.ResponseWriter, r *http.Request) error {
	shards, err := a.node.NamedGroups(r.Context(), kind)
	for _, shard := range shards {
		fmt.Fprintln(w, shard.Name())
	}
	return err
}

func (a api) create(_ http.ResponseWriter, r *http.Request) error {
	replicas, err := strconv.Atoi(cmp.Or(r.URL.Query().Get("replicas"), "0"))
	if err != nil {
		return badRequest(err)
	}
	spec := flotilla.GroupSpec{Kind: kind, Replicas: replicas}
	_, err = a.node.Admin().EnsureNamedGroup(r.Context(), r.PathValue("shard"), spec)
	return err
}

func (a api) drop(_ http.ResponseWriter, r *http.Request) error {
	return a.node.Admin().DeleteNamedGroup(r.Context(), r.PathValue("shard"))
}

// inShard finds the shard that a request names, and passes it to serve.
func (a api) inShard(serve func(http.ResponseWriter, *http.Request, *flotilla.Group) error) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		shard, err := a.node.NamedGroup(r.Context(), r.PathValue("shard"))
		if err != nil {
			return err
		}
		return serve(w, r, shard)
	}
}

func getKey(w http.ResponseWriter, r *http.Request, shard *flotilla.Group) error {
	record, err := first(shard.QueryWait(r.Context(), []byte(queryKey+r.PathValue("key"))))
	if err != nil {
		return err
	}
	if record.Key == "" {
		return errNoRecord
	}
	return writeLine(w, record)
}

func putKey(w http.ResponseWriter, r *http.Request, shard *flotilla.Group) error {
	value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		return badRequest(err)
	}
	c := Command{Op: opPut, Key: r.PathValue("key"), Value: string(value)}
	if text := r.URL.Query().Get("ttl"); text != "" {
		ttl, err := time.ParseDuration(text)
		if err != nil {
			return badRequest(err)
		}
		c.Expires = time.Now().Add(ttl).UnixMilli()
	}
	return propose(r.Context(), shard, c)
}

func deleteKey(_ http.ResponseWriter, r *http.Request, shard *flotilla.Group) error {
	return propose(r.Context(), shard, Command{Op: opDelete, Key: r.PathValue("key")})
}

// feed writes one Event to a line. If the feed fails, its last line is the error.
func feed(w http.ResponseWriter, r *http.Request, shard *flotilla.Group) error {
	var after flotilla.Cursor
	if text := r.URL.Query().Get("after"); text != "" {
		if err := after.UnmarshalText([]byte(text)); err != nil {
			return badRequest(err)
		}
	}
	err := follow(r.Context(), shard, after, func(e Event) error { return writeLine(w, e) })
	_ = writeLine(w, map[string]string{"error": err.Error()}) // fails if the subscriber has left
	return nil
}

func writeLine(w http.ResponseWriter, value any) error {
	w.Header().Set("Content-Type", "application/json")
	if err := json.MarshalEncode(jsontext.NewEncoder(w), value); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

// handler is an http.Handler that may fail.
type handler func(http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch err := h(w, r); {
	case err == nil:
	case errors.Is(err, errNoRecord), errors.Is(err, flotilla.ErrNoGroup):
		http.Error(w, err.Error(), http.StatusNotFound)
	case flotilla.CodeOf(err) == flotilla.CodeBadRequest:
		http.Error(w, err.Error(), http.StatusBadRequest)
	case flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome:
		http.Error(w, err.Error(), http.StatusGatewayTimeout) // the change may have been made
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

func limited(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		return h(w, r.WithContext(ctx))
	}
}

func badRequest(err error) error { return &flotilla.Error{Code: flotilla.CodeBadRequest, Cause: err} }
