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

// This file implements conditional requests for the keys of package kv. With the headers If-Match
// and If-None-Match, an HTTP client makes a request depend on a key's entity tag (ETag), which here
// is the key's revision.

// entityTag matches the first element of a list of entity tags: *, "7", or the weak tag W/"7". A
// revision without quotes passes too, because shells remove the quotes.
var entityTag = regexp.MustCompile(`^(\*|(?:W/)?"[^"]*"|[1-9][0-9]*)[ \t]*(?:,|$)`)

// tags is the parsed value of If-Match or If-None-Match. given is true if the header is present.
// any is true if it is "*", which matches every existing key. revisions has the tags that it lists.
type tags struct {
	given, any bool
	revisions  []kv.Revision
}

// parseTags reads the header with the given name. Weak tags (W/"7") count only if allowWeak is set,
// which RFC 9110 asks for If-None-Match and not for If-Match. Tags that are not revisions match
// nothing.
func parseTags(h http.Header, name string, allowWeak bool) (tags, *wire.Error) {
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
		if n, err := strconv.ParseUint(tag, 10, 64); err == nil && tag[0] != '0' && (allowWeak || !isWeak) {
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

// failsIfMatch reports whether If-Match fails for a key at revision r.
func (c conditions) failsIfMatch(r kv.Revision) bool { return c.ifMatch.given && !c.ifMatch.match(r) }

// proposeIf proposes cmd so that it takes effect only if both c and cmd's own precondition hold
// when it is applied. Otherwise the result is a conflict, with the key's revision.
//
// The headers can allow many revisions, but a command can require only one exact revision. So
// proposeIf picks a revision that satisfies all conditions, and has the command require it. If the
// key is at another revision, the command fails and reports that revision. If that one satisfies
// the conditions too, proposeIf tries again with it.
func (s *Server) proposeIf(ctx context.Context, g wire.GroupID, cmd kv.Command, c conditions) (kv.Result, *wire.Error) {
	if !c.ifMatch.given && !c.ifNoneMatch.given {
		return s.propose(ctx, g, retryHere, kv.AppendCommand(nil, &cmd))
	}
	// If hasOwn is set, cmd itself requires the key to be at ownRevision.
	ownRevision, hasOwn := cmd.Require.Revision()
	satisfied := func(r kv.Revision) bool {
		return !c.failsIfMatch(r) && !c.ifNoneMatch.match(r) && (!hasOwn || r == ownRevision)
	}
	// assumed is the revision that the key is believed to have. Begin with a guess: the first
	// revision in If-Match, or else 0 for a key that does not exist. For the usual conditions that
	// saves a read. Read the key only if the guess does not satisfy them.
	var assumed kv.Revision
	if len(c.ifMatch.revisions) > 0 {
		assumed = c.ifMatch.revisions[0]
	}
	if !satisfied(assumed) {
		item, _, err := s.get(ctx, g, retryHere, kv.AppendGet(nil, cmd.Key), protocol.Linearizable)
		if err != nil {
			return kv.Result{}, err
		}
		assumed = item.Revision
	}

	for satisfied(assumed) {
		if err := ctx.Err(); err != nil {
			return kv.Result{}, queryError(g, err) // nothing was written
		}
		cmd.Require = kv.AtRevision(assumed)
		result, err := s.propose(ctx, g, retryHere, kv.AppendCommand(nil, &cmd))
		if err != nil || result.Status != kv.StatusConflict {
			return result, err
		}
		// The guess was wrong. The conflict reports the key's real revision.
		assumed = result.Revision
	}
	return kv.Result{Status: kv.StatusConflict, Revision: assumed}, nil
}

// refuseHeaders answers a write with an error if its headers ask for something that this server
// does not support, and reports whether it has done so. It accepts Range, which RFC 9110 says to
// ignore for writes. It also accepts If-Unmodified-Since, which is to be ignored for resources
// without a date.
func (s *Server) refuseHeaders(w http.ResponseWriter, r *http.Request) bool {
	h := r.Header
	switch coding := strings.Join(h["Content-Encoding"], ","); {
	case h.Get("Content-Range") != "":
		s.writeError(w, badRequest("a value is written whole: leave out Content-Range"))
	case r.Method == http.MethodPut && coding != "" && !strings.EqualFold(coding, "identity"):
		e := badRequest("a value is stored as it is sent: leave out Content-Encoding")
		s.metrics.countRequest(e)
		w.Header().Set("Accept-Encoding", "identity")
		writeProblem(w, http.StatusUnsupportedMediaType, protocol.ProblemOf(e))
	default:
		return false
	}
	return true
}
