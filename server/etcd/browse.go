package etcd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	gateway "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/guard"
)

// The node's status page has a browser, in which a user can look at the keys of a keyspace. These
// constants limit one response to it, so that the response stays below a MiB whatever the keyspace
// contains. They are the keys and the versions in one page, and the bytes that are shown of each
// key and value.
const (
	browsedKeys       = 50
	browsedVersions   = 10
	browsedKeyBytes   = 4 << 10
	browsedValueBytes = 32 << 10
	// maxBrowsing limits the browser's requests in progress. A limit is needed because each decodes
	// a response in memory that the node's memory budget does not count.
	maxBrowsing = 4
	// tokenHeader is the HTTP header that has the token of a user's login to the keyspace. The
	// header Authorization cannot be used, because it has the token of the node's HTTP port.
	tokenHeader = "Keyspace-Token"
)

// browsedKey is one version of a key. Key and Value may be cut short, and KeyBytes and ValueBytes
// are their full sizes.
type browsedKey struct {
	Key            []byte `json:"key"`
	KeyBytes       int    `json:"key_bytes"`
	Value          []byte `json:"value,omitzero"`
	ValueBytes     int    `json:"value_bytes,omitzero"`
	CreateRevision int64  `json:"create_revision"`
	ModRevision    int64  `json:"mod_revision"`
	Version        int64  `json:"version"`
	Lease          string `json:"lease,omitzero"`
}

// browserPage is a page of keys, or of the versions of one key.
type browserPage struct {
	// Revision is the revision of the keyspace at which the page was read.
	Revision int64        `json:"revision"`
	Keys     []browsedKey `json:"keys"`
	// Count and Next are set in a page of keys. Count is the number of keys in this page and all
	// later ones. Next is the value of the parameter "from" that gives the next page.
	Count int64  `json:"count,omitzero"`
	Next  []byte `json:"next,omitzero"`
	// Older and Compacted are set in a page of versions. Older is the value of the parameter
	// "revision" that gives the page of earlier versions, or 0 if there is none. Compacted says
	// that there were earlier versions, but that a compaction has removed them.
	Older     int64 `json:"older,omitzero"`
	Compacted bool  `json:"compacted,omitzero"`
}

// Browse serves the requests of the status page's read-only browser of keys. Part adds it to
// the native server. The path value "keyspace" names the keyspace, and the path value "what"
// names the request: keys, history, diagnosis or login.
//
// The HTTP client may read exactly what it could read at the etcd port, because the browser has no
// access rules of its own. admitHTTPCaller makes up a connection to the etcd port, with the
// client's address and certificate, and returns it as an httpCaller. Its method invoke then runs
// ordinary calls of etcd's API on that connection.
func (s *Server) Browse(w http.ResponseWriter, r *http.Request) {
	answer, err := s.browse(r)
	if err == nil {
		w.Header().Set("Content-Type", "application/json")
		writeJSON(w, http.StatusOK, answer)
		return
	}

	refusal := status.Convert(statusOf(err))
	code := gateway.HTTPStatusFromCode(refusal.Code())
	login := asksForLogin(err) ||
		errors.Is(err, rpctypes.ErrGRPCAuthFailed) ||
		errors.Is(err, rpctypes.ErrGRPCPermissionDenied)
	// Avoid status 401, which the page would take for a wrong token of the node's HTTP port.
	if login || code == http.StatusUnauthorized {
		code = http.StatusForbidden
	}

	w.Header().Set("Content-Type", "application/json")
	writeJSON(w, code, struct {
		Message string `json:"message"`
		// Login says that logging in, perhaps as another user, may help.
		Login bool `json:"login,omitzero"`
	}{refusal.Message(), login})
}

func (s *Server) browse(r *http.Request) (_ any, err error) {
	defer s.guard.Recover(guard.NoGroup, "the browser of keys", &err)
	if !s.beginRequest() {
		return nil, rpctypes.ErrGRPCStopped
	}
	defer s.running.Done()

	ctx, cancel := context.WithTimeout(r.Context(), 2*s.cfg.requestTimeout())
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	caller, err := s.admitHTTPCaller(ctx, r, r.PathValue("keyspace"))
	if err != nil {
		return nil, err
	}
	defer caller.conn.disconnect()

	query := r.URL.Query()
	// Parse only 63 bits, so that the revision fits an int64 and is not negative. 0 stands for the
	// current revision.
	revision, err := strconv.ParseUint(cmp.Or(query.Get("revision"), "0"), 10, 63)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, "flotilla: revision must be a number")
	}

	what := r.Method + " " + r.PathValue("what")
	// A login does not count in maxBrowsing, or a client that never sends its body would keep
	// others out.
	if what == "POST login" {
		return caller.login(r.Body)
	}

	// A diagnosis does not count in maxBrowsing either: it is small, and may wait for a node that
	// is down.
	if what == "GET diagnosis" {
		return caller.diagnosis()
	}
	if err := s.browsing.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.browsing.Release(1)

	switch what {
	case "GET keys":
		return caller.keys(query, int64(revision))
	case "GET history":
		return caller.history([]byte(query.Get("key")), int64(revision))
	}
	return nil, status.Error(codes.NotFound, "flotilla: the browser has GET keys, GET history, GET diagnosis and POST login")
}

// login exchanges a name and a password for a token.
func (caller *httpCaller) login(body io.Reader) (any, error) {
	var given struct{ Name, Password string }
	if err := json.NewDecoder(io.LimitReader(body, maxUnassignedBytes)).Decode(&given); err != nil {
		return nil, malformed(err)
	}
	var answer pb.AuthenticateResponse
	err := caller.invoke(
		pb.Auth_Authenticate_FullMethodName,
		&pb.AuthenticateRequest{Name: given.Name, Password: given.Password},
		&answer,
	)
	return map[string]string{"token": answer.Token}, err
}

// diagnosis returns the keyspace's diagnosis. A diagnosis names keys, so the HTTP caller must have
// the right to read every key. That right is checked with a special query (OpPermit), and not with
// a call of etcd's API. Otherwise a page that is left open would keep the keyspace awake, and be
// one of its busiest clients.
func (caller *httpCaller) diagnosis() (_ any, err error) {
	c := caller.newCall()
	err = caller.permitReadingAll(c)
	if err != nil {
		c.auditRefusal("Diagnosis", statusOf(err))
		return nil, err
	}
	return caller.server.node.Diagnose(caller.ctx, diagnose.Query{Group: c.keyspace.id, Keys: true}), nil
}

// permitReadingAll sets the keyspace of c, and fails unless the caller may read all its keys.
func (caller *httpCaller) permitReadingAll(c *call) (err error) {
	c.keyspace, err = c.choose()
	if err != nil {
		return err
	}
	// c.caller is the user whose rights apply. It is nil for the keyspace's owner.
	if c.caller == nil {
		return nil
	}

	// As in etcd, the range from a zero byte to a zero byte stands for all keys.
	query := mvccwire.Request(mvccwire.OpPermit, mvccwire.Permit(mvccwire.NeedRead, []byte{0}, []byte{0}))
	_, err = answerOf(caller.server.node.AskPermit(caller.ctx, c.keyspace.id, c.withCaller(query)))
	return err
}

// keys returns a page of the keys with a prefix, without their values.
func (caller *httpCaller) keys(query url.Values, revision int64) (browserPage, error) {
	prefix := []byte(query.Get("prefix"))
	// Begin at the prefix or at the page's first key, whichever is later. A key must not be empty,
	// so "\x00" is the lowest.
	from := []byte(max(string(prefix), query.Get("from"), "\x00"))
	var answer pb.RangeResponse
	request := &pb.RangeRequest{
		Key:      from,
		RangeEnd: prefixEnd(prefix),
		Limit:    browsedKeys,
		KeysOnly: true,
		Revision: revision,
	}
	err := caller.askRange(request, &answer)
	page := browserPage{
		Revision: cmp.Or(revision, answer.GetHeader().GetRevision()),
		Count:    answer.Count,
		Keys:     []browsedKey{},
	}
	for _, kv := range answer.Kvs {
		page.Keys = append(page.Keys, browsedKeyOf(kv))
	}

	if answer.More && len(page.Keys) > 0 {
		last := page.Keys[len(page.Keys)-1]
		// The next page begins at the smallest key after the last one.
		page.Next = append(slices.Clip(last.Key), 0)
		if last.KeyBytes > len(last.Key) {
			// The whole key would not fit in a URL, so skip all keys that begin with the
			// shortened one.
			page.Next = prefixEnd(last.Key)
		}
	}
	return page, err
}

// history returns the versions of a key from a revision back to the key's creation, newest first.
func (caller *httpCaller) history(key []byte, revision int64) (browserPage, error) {
	page := browserPage{Keys: []browsedKey{}}
	readAt := revision
	for len(page.Keys) < browsedVersions {
		var answer pb.RangeResponse
		err := caller.askRange(&pb.RangeRequest{Key: key, Revision: readAt}, &answer)
		page.Revision = cmp.Or(page.Revision, revision, answer.GetHeader().GetRevision())
		if errors.Is(err, rpctypes.ErrGRPCCompacted) {
			page.Compacted = true
			return page, nil
		}
		if err != nil || len(answer.Kvs) == 0 {
			return page, err
		}

		kv := answer.Kvs[0]
		page.Keys = append(page.Keys, browsedKeyOf(kv))
		if kv.Version <= 1 {
			return page, nil // this version has created the key
		}
		// The previous version is the one that the key had just before this one was written.
		readAt = kv.ModRevision - 1
	}
	page.Older = readAt
	return page, nil
}

// askRange tries a linearizable read, and falls back to a serializable read if the keyspace refuses
// that. There are two such keyspaces: one that follows a source, and one that is fenced, because
// another keyspace has taken over from it.
func (caller *httpCaller) askRange(request *pb.RangeRequest, answer *pb.RangeResponse) error {
	err := caller.invoke(pb.KV_Range_FullMethodName, request, answer)
	// A following keyspace refuses with ErrFollowing, and a fenced one with ErrCorrupt.
	request.Serializable = errors.Is(err, statusOf(mvccwire.ErrFollowing)) ||
		errors.Is(err, statusOf(mvccwire.ErrCorrupt))
	if request.Serializable {
		return caller.invoke(pb.KV_Range_FullMethodName, request, answer)
	}
	return err
}

func browsedKeyOf(kv *mvccpb.KeyValue) browsedKey {
	k := browsedKey{
		Key:            bytes.Clone(kv.Key[:min(len(kv.Key), browsedKeyBytes)]),
		KeyBytes:       len(kv.Key),
		Value:          bytes.Clone(kv.Value[:min(len(kv.Value), browsedValueBytes)]),
		ValueBytes:     len(kv.Value),
		CreateRevision: kv.CreateRevision,
		ModRevision:    kv.ModRevision,
		Version:        kv.Version,
	}
	if kv.Lease != 0 {
		k.Lease = strconv.FormatUint(uint64(kv.Lease), 16)
	}
	return k
}

// prefixEnd returns the end of the range of all keys that begin with prefix. As in etcd, a zero
// byte stands for no end.
func prefixEnd(prefix []byte) []byte {
	for i, b := range slices.Backward(prefix) {
		if b < 0xff {
			return append(slices.Clone(prefix[:i]), b+1)
		}
	}
	return []byte{0}
}
