package server

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// listPath is the URL path of the listing of keys.
//
// The keys of the store kv are spread over many groups by their hash. To return one page of keys in
// order, httpList asks every group for its first keys after a given position (scanAll), and merges
// the answers (keyMerger). Each page has a link to the next one.
const listPath = "/v1/keys"

// httpListing is one page of keys.
type httpListing struct {
	Keys []listedKey `json:"keys"`
	// Next is the path and query of the next page. The last page has none.
	Next string `json:"next,omitempty"`
}

// listedKey is one key in an httpListing. Key is in base64 if the key is not UTF-8, and KeyEncoding
// then says so. Bytes is the size of the value. raw is the key without any encoding, for sorting.
type listedKey struct {
	Key         string      `json:"key"`
	KeyEncoding string      `json:"key_encoding,omitempty"`
	Revision    kv.Revision `json:"revision"`
	Bytes       int         `json:"bytes"`
	raw         string
}

// httpList serves a request for listPath with one page of keys.
func (s *Server) httpList(w http.ResponseWriter, r *http.Request) *wire.Error {
	query, badQuery := parseQuery(r, "prefix", "after", "limit", "consistency")
	scan, badScan := parseScan(query)
	consistency, badConsistency := parseConsistency(query)
	if err := cmp.Or(badQuery, badScan, badConsistency); err != nil {
		return err
	}
	if err := s.host.checkTakesRequests(); err != nil {
		return notServing(err)
	}

	ctx, cancel := s.requestContext(r)
	defer cancel()
	memory := bodyReservation{gate: s.downloads}
	defer memory.release()
	// Reserve memory for the pages of the listedAtOnce groups that are asked at the same time. It
	// counts against s.downloads, the limit on all large HTTP responses.
	if err := memory.wait(ctx, listedAtOnce*kv.MaxPageBytes); err != nil {
		return err
	}

	m, err := s.scanAll(ctx, scan, consistency)
	if err != nil {
		return err
	}

	s.metrics.countRequest(nil)
	page := &httpListing{Keys: m.keys}
	if m.last != "" {
		query.Set("after", m.last)
		page.Next = listPath + "?" + query.Encode()
		w.Header().Set("Link", "<"+page.Next+`>; rel="next"`)
	}
	writeJSON(w, http.StatusOK, page)
	return nil
}

func parseScan(query url.Values) (kv.Scan, *wire.Error) {
	scan := kv.Scan{
		Prefix: []byte(query.Get("prefix")),
		After:  []byte(query.Get("after")),
		Limit:  kv.MaxPageItems,
	}
	if max(len(scan.Prefix), len(scan.After)) > kvwire.MaxKeyBytes {
		return scan, &wire.Error{Code: wire.CodeTooLarge, Detail: "prefix or position longer than a key"}
	}
	if query.Has("limit") {
		n, err := strconv.Atoi(query.Get("limit"))
		if err != nil || n < 1 || n > kv.MaxPageItems {
			return scan, badRequest(fmt.Sprintf("limit is a number from 1 to %d", kv.MaxPageItems))
		}
		scan.Limit = n
	}
	return scan, nil
}

// scanAll asks each group that holds keys for one page, and merges the pages.
func (s *Server) scanAll(ctx context.Context, scan kv.Scan, c protocol.Consistency) (*keyMerger, *wire.Error) {
	groups := make(map[wire.GroupID]bool)
	for shard := range wire.Shard(wire.Shards) {
		groups[s.host.GroupOf(shard)] = true
	}

	m := &keyMerger{limit: scan.Limit, keys: []listedKey{}}
	// Each group has about an equal share of the merged page. Ask each for twice that share, and a
	// few more: for a page of 100 keys from 10 groups, that is 28. If a group has more than that,
	// the merged page ends early, and the next page continues from there.
	scan.Limit = min(scan.Limit, 2*scan.Limit/len(groups)+8)
	query := kv.AppendScan(nil, scan)
	asking, ctx := errgroup.WithContext(ctx)
	asking.SetLimit(listedAtOnce)
	for g := range groups {
		asking.Go(func() error {
			page, err := s.scan(ctx, g, retryHere, query, c)
			if err != nil {
				return err
			}
			m.add(page)
			return nil
		})
	}
	// The group id 0 stands for no particular group here.
	return m, queryError(0, asking.Wait())
}

// keyMerger merges the pages of several groups into one page of the smallest keys.
//
// The merged page must have no gaps. Suppose that one group returns a and c and has more, and
// another returns b and f. The first group may also have d, so the merged page is only a, b and c,
// and the next page begins after c.
type keyMerger struct {
	mu    sync.Mutex
	limit int
	keys  []listedKey
	// last is the greatest key up to which the list keys is known to have no gaps. The next page
	// begins after it. It is "" as long as no key has been left out.
	last string
}

// add merges one group's page into m.
func (m *keyMerger) add(page kv.Page) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, it := range page.Items {
		m.keys = append(m.keys, listedKey{
			Key:         protocol.AsText(it.Key),
			KeyEncoding: protocol.EncodingOf(it.Key),
			Revision:    it.Revision,
			Bytes:       len(it.Value),
			raw:         string(it.Key),
		})
	}
	// This group has more keys after its page. The merged list is complete only up to the end of
	// that page.
	if n := len(page.Items); page.More && n > 0 {
		if end := string(page.Items[n-1].Key); m.last == "" || end < m.last {
			m.last = end
		}
	}

	// Cut the keys at the limits on their number and bytes, or after m.last.
	slices.SortFunc(m.keys, func(a, b listedKey) int { return strings.Compare(a.raw, b.raw) })
	size := 0
	for i, k := range m.keys {
		size += len(k.raw)
		if i == m.limit || size > maxListedBytes || (m.last != "" && k.raw > m.last) {
			m.keys, m.last = m.keys[:i], m.keys[i-1].raw
			return
		}
	}
}
