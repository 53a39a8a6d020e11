package server

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"flotilla/client/protocol"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// entityTag matches the first element of a list of tags. A revision without quotes passes too,
// because shells remove them.
var entityTag = regexp.MustCompile(`^(\*|(?:W/)?"[^"]*"|[1-9][0-9]*)[ \t]*(?:,|$)`)

// tags is the value of If-Match or If-None-Match. A key's entity tag is its revision. given says
// that the header is present, and any that it is "*", which matches every existing key.
type tags struct {
	given, any bool
	revisions  []kv.Revision
}

// parseTags reads one header. Weak tags count only if weak is set. Tags that are not revisions
// match nothing.
func parseTags(h http.Header, name string, weak bool) (tags, *wire.Error) {
	t := tags{given: len(h[name]) > 0}
	rest := strings.Trim(strings.Join(h[name], ","), ", \t")
	// Take one tag off the front in each round. A header that is present must hold at least one.
	for more := t.given; more; more = rest != "" {
		m := entityTag.FindStringSubmatch(rest)
		if m == nil {
			return t, badRequest(name + ` is * or a list of revisions in quotes, such as "7"`)
		}
		rest = strings.TrimLeft(rest[len(m[0]):], ", \t")
		tag, isWeak := strings.CutPrefix(m[1], "W/")
		t.any = t.any || tag == "*"
		tag = strings.Trim(tag, `"`)
		// Tags are compared as text, so a number with a leading zero is not a revision.
		if n, err := strconv.ParseUint(tag, 10, 64); err == nil && tag[0] != '0' && (weak || !isWeak) {
			t.revisions = append(t.revisions, kv.Revision(n))
		}
	}
	return t, nil
}

// match reports whether t names a key at revision r. Revision 0 is a key that does not exist.
func (t tags) match(r kv.Revision) bool {
	return r != 0 && (t.any || slices.Contains(t.revisions, r))
}

// conditions are a request's preconditions (RFC 9110, section 13).
type conditions struct{ ifMatch, ifNoneMatch tags }

func parseConditions(h http.Header) (c conditions, err *wire.Error) {
	c.ifMatch, err = parseTags(h, "If-Match", false)
	if err == nil {
		c.ifNoneMatch, err = parseTags(h, "If-None-Match", true)
	}
	return c, err
}

// mismatch reports whether If-Match fails for a key at revision r.
func (c conditions) mismatch(r kv.Revision) bool { return c.ifMatch.given && !c.ifMatch.match(r) }

// proposeIf applies cmd if both c and cmd's own precondition hold at that moment. The state machine
// can require only one exact revision. So proposeIf requires one that satisfies c, and tries again
// if the key has moved on to another that does.
func (s *Server) proposeIf(ctx context.Context, g wire.GroupID, cmd kv.Command, c conditions) (kv.Result, *wire.Error) {
	if !c.ifMatch.given && !c.ifNoneMatch.given {
		return s.propose(ctx, g, redirectsWaited, kv.AppendCommand(nil, &cmd))
	}
	// exact says that cmd itself requires the key to be at the revision expected.
	expected, exact := cmd.Require.Revision()
	satisfied := func(r kv.Revision) bool {
		return !c.mismatch(r) && !c.ifNoneMatch.match(r) && (!exact || r == expected)
	}
	// at is the revision that the key is assumed to have. Guess it first, which saves a read for
	// the usual conditions: the first revision in If-Match, or else 0 for a key that does
	// not exist.
	var at kv.Revision
	if len(c.ifMatch.revisions) > 0 {
		at = c.ifMatch.revisions[0]
	}
	if !satisfied(at) {
		it, _, err := s.get(ctx, g, redirectsWaited, kv.AppendGet(nil, cmd.Key), protocol.Linearizable)
		if err != nil {
			return kv.Result{}, err
		}
		at = it.Revision
	}

	for satisfied(at) {
		if err := ctx.Err(); err != nil {
			return kv.Result{}, queryError(g, err) // nothing was written
		}
		cmd.Require = kv.AtRevision(at)
		result, err := s.propose(ctx, g, redirectsWaited, kv.AppendCommand(nil, &cmd))
		if err != nil || result.Status != kv.StatusConflict {
			return result, err
		}
		// The guess was wrong. The conflict reports the key's real revision.
		at = result.Revision
	}
	return kv.Result{Status: kv.StatusConflict, Revision: at}, nil
}

// refuseHeaders answers a write whose headers ask for something that is not done here, and reports
// whether it did. Range and If-Unmodified-Since pass: RFC 9110 says to ignore them for writes and
// for resources without a date.
func (s *Server) refuseHeaders(w http.ResponseWriter, r *http.Request) bool {
	h := r.Header
	switch coding := strings.Join(h["Content-Encoding"], ","); {
	case h.Get("Content-Range") != "":
		s.writeError(w, badRequest("a value is written whole: leave out Content-Range"))
	case r.Method == http.MethodPut && coding != "" && !strings.EqualFold(coding, "identity"):
		e := badRequest("a value is stored as it is sent: leave out Content-Encoding")
		s.metrics.request(e)
		w.Header().Set("Accept-Encoding", "identity")
		writeProblem(w, http.StatusUnsupportedMediaType, protocol.ProblemOf(e))
	default:
		return false
	}
	return true
}
