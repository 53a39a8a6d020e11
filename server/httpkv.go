package server

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// revisionHeader carries a key's revision.
const revisionHeader = "X-Flotilla-Revision"

var noSuchKey = protocol.Problem{
	Code:    "not_found",
	Class:   protocol.ClassPrecondition,
	Message: "no such key",
}

// keyRequest is a parsed HTTP request for one key. Its conditions are the headers If-Match and
// If-None-Match. They name entity tags, and a key's entity tag is its revision.
type keyRequest struct {
	conditions
	key   []byte
	query url.Values
}

// kv serves an HTTP request for one key of the store in package kv. GET and HEAD read the key, PUT
// sets it, and DELETE removes it.
//
// Like httpGet and httpWrite, kv either writes the response itself and returns nil, or returns an
// error for the caller to write. httpGet and httpWrite reserve memory for a large value
// (bodyReservation), from a budget that all downloads or all uploads share.
func (s *Server) kv(w http.ResponseWriter, r *http.Request) *wire.Error {
	// parameter is the only query parameter that the method accepts.
	serve, parameter := s.httpGet, "consistency"
	switch r.Method {
	case http.MethodGet, http.MethodHead:
		// Keep the defaults from above.
	case http.MethodPut, http.MethodDelete:
		if s.refuseHeaders(w, r) {
			return nil
		}
		serve, parameter = s.httpWrite, "expect_revision"
	default:
		otherMethod(w, r, "GET, HEAD, PUT, DELETE, OPTIONS")
		return nil
	}

	q, err := parseKeyRequest(r, parameter)
	if err != nil {
		return err
	}
	if err := s.host.checkTakesRequests(); err != nil {
		return notServing(err)
	}
	return serve(w, r, q)
}

// requestContext returns the context for the work on r. It ends after httpTimeout, or with
// the server.
func (s *Server) requestContext(r *http.Request) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(r.Context(), httpTimeout)
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func badRequest(detail string) *wire.Error {
	return &wire.Error{Code: wire.CodeBadRequest, Detail: detail}
}

// parseKeyRequest parses the key, the query and the conditions of r. parameter is the only query
// parameter that is allowed.
func parseKeyRequest(r *http.Request, parameter string) (q keyRequest, err *wire.Error) {
	q.key, err = parseKey(r)
	if err != nil {
		return q, err
	}
	q.query, err = parseQuery(r, parameter)
	if err != nil {
		return q, err
	}
	q.conditions, err = parseConditions(r.Header)
	if err != nil && (r.Method == http.MethodGet || r.Method == http.MethodHead) {
		// A read ignores a malformed condition, because an unconditional read does no harm.
		q.conditions, err = conditions{}, nil
	}
	return q, err
}

// parseKey returns the key in the path of r. A key may hold any byte, which the client must
// percent-encode where a URL requires it.
func parseKey(r *http.Request) ([]byte, *wire.Error) {
	escaped := r.URL.EscapedPath()[len(kvPrefix):]
	if escaped == "" {
		return nil, badRequest("the key is empty; keys are listed at " + listPath)
	}
	if len(escaped) > maxPath {
		// Return the usual error for a key that is too long.
		return nil, checkKey(make([]byte, kvwire.MaxKeyBytes+1))
	}
	key := []byte(r.URL.Path[len(kvPrefix):])
	return key, checkKey(key)
}

// parseQuery parses the query of r. It refuses a parameter that is repeated, or is not among known.
func parseQuery(r *http.Request, known ...string) (url.Values, *wire.Error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, badRequest("query: " + err.Error())
	}
	for k, v := range query {
		if !slices.Contains(known, k) || len(v) != 1 {
			return nil, badRequest(fmt.Sprintf("query parameter %q not understood here", k))
		}
	}
	return query, nil
}

func parseConsistency(query url.Values) (protocol.Consistency, *wire.Error) {
	switch query.Get("consistency") {
	case "", "linearizable":
		return protocol.Linearizable, nil
	case "stale":
		return protocol.Stale, nil
	}
	return 0, badRequest("consistency is linearizable or stale")
}

// httpGet serves a GET or a HEAD. It writes the key's value, or returns an error for the caller
// to write.
func (s *Server) httpGet(w http.ResponseWriter, r *http.Request, q keyRequest) *wire.Error {
	consistency, err := parseConsistency(q.query)
	if err != nil {
		return err
	}

	ctx, cancel := s.requestContext(r)
	defer cancel()
	memory := bodyReservation{gate: s.downloads}
	defer memory.release()

	g, query := s.groupOf(q.key), kv.AppendGet(nil, q.key)
	it, found, err := s.get(ctx, g, retryHere, query, consistency)
	// A value's size is known only after reading it, so the memory is reserved afterwards. If none
	// is free, wait for enough to hold the largest possible value.
	if !memory.try(int64(len(it.Value))) {
		it = kv.Item{} // Drop the value while waiting for memory, and read it again afterwards.
		if err := memory.wait(ctx, maxBody); err != nil {
			return err
		}
		it, found, err = s.get(ctx, g, retryHere, query, consistency)
	}
	if err != nil {
		return err
	}

	s.metrics.countRequest(nil)
	switch {
	case !found:
		writeProblem(w, http.StatusNotFound, noSuchKey)
	case q.failsIfMatch(it.Revision):
		writeConflict(w, it.Revision)
	case q.ifNoneMatch.match(it.Revision):
		setRevision(w, it.Revision, true)
		w.WriteHeader(http.StatusNotModified)
	default:
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Length", strconv.Itoa(len(it.Value)))
		setRevision(w, it.Revision, true)
		_, _ = w.Write(it.Value) // this fails only if the client is gone
	}
	return nil
}

// setRevision sets the revision header. If the key exists, it also sets the revision as the
// entity tag.
func setRevision(w http.ResponseWriter, r kv.Revision, exists bool) {
	text := strconv.FormatUint(uint64(r), 10)
	w.Header().Set(revisionHeader, text)
	if exists {
		w.Header().Set("ETag", `"`+text+`"`)
	}
}

// writeConflict answers that a condition has failed. present is the key's revision, or 0 if the key
// does not exist.
func writeConflict(w http.ResponseWriter, present kv.Revision) {
	setRevision(w, present, present != 0)
	writeProblem(w, http.StatusPreconditionFailed, protocol.Problem{
		Code:    "conflict",
		Class:   protocol.ClassPrecondition,
		Message: fmt.Sprintf("the key's revision is %d", present),
		Hint:    "read the key again, then retry",
	})
}

// httpWritten is the JSON response to a successful write.
type httpWritten struct {
	Key         string       `json:"key"`
	KeyEncoding string       `json:"key_encoding,omitempty"`
	Deleted     bool         `json:"deleted,omitempty"`
	Revision    kv.Revision  `json:"revision"`
	Group       wire.GroupID `json:"group"`
	Epoch       uint64       `json:"epoch"`
}

// httpWrite serves a PUT or a DELETE. HTTP has no session by which a repeated write could be
// recognized. So if the client gets an error that leaves open whether the write was applied, it
// must read the key to find out. The request's timeout starts after the body is read. The
// http.Server limits the time for that reading.
func (s *Server) httpWrite(w http.ResponseWriter, r *http.Request, q keyRequest) (err *wire.Error) {
	c := kv.Command{Op: kv.OpDelete, Key: q.key}
	if q.query.Has("expect_revision") {
		revision, err := strconv.ParseUint(q.query.Get("expect_revision"), 10, 64)
		if err != nil {
			return badRequest("expect_revision is a number, 0 for a key that must not exist")
		}
		c.Require = kv.AtRevision(kv.Revision(revision))
	}
	if r.Method == http.MethodPut {
		memory := bodyReservation{gate: s.uploads}
		defer memory.release()
		c.Op = kv.OpPut
		c.Value, err = s.readValue(r, &memory)
		if err != nil {
			// Close the connection, or net/http would read the rest of the body before it answers.
			w.Header().Set("Connection", "close")
			return err
		}
	}

	ctx, cancel := s.requestContext(r)
	defer cancel()
	g := s.groupOf(c.Key)
	result, err := s.proposeIf(ctx, g, c, q.conditions)
	if err != nil {
		return err
	}

	switch result.Status {
	case kv.StatusOK:
		status := http.StatusOK
		// With "If-None-Match: *", the write has succeeded only because the key did not exist.
		if q.ifNoneMatch.any {
			status = http.StatusCreated
		}
		setRevision(w, result.Revision, c.Op == kv.OpPut)
		writeJSON(w, status, httpWritten{
			Key:         protocol.AsText(c.Key),
			KeyEncoding: protocol.EncodingOf(c.Key),
			Deleted:     c.Op == kv.OpDelete,
			Revision:    result.Revision,
			Group:       g,
			Epoch:       s.host.Epoch(),
		})
	case kv.StatusConflict:
		writeConflict(w, result.Revision)
	case kv.StatusNotFound:
		writeProblem(w, http.StatusNotFound, noSuchKey)
	default:
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Group:  g,
			Detail: fmt.Sprintf("refused by the state machine (%d)", result.Status),
		}
	}
	s.metrics.countRequest(nil)
	return nil
}
