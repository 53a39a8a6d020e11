package dnscache

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// defaultTimeout is the default of Cache.Patience. It is long enough for a working name server,
	// and only a small part of the time that a dial may take.
	defaultTimeout = 50 * time.Millisecond
	// bucketTimeout is the Patience of the cache for a backup's storage bucket, such as one at S3.
	// It is long, because the addresses of a storage provider change often, so a fresh answer is
	// worth the wait.
	bucketTimeout = 2 * time.Second
	// lookUpTimeout bounds a look-up. It is a little more than the 30 seconds that the system's
	// resolver may need: it tries three servers twice, for five seconds each.
	lookUpTimeout = 35 * time.Second
	// maxNames limits the number of names in a Cache. maxAnswer limits the number of addresses that
	// it keeps of one answer of the name servers.
	maxNames  = 4096
	maxAnswer = 64
)

// Entry is what is known about one name. It is stored and sent between nodes, so the order of its
// fields must not change.
type Entry struct {
	// Name has the form HOST:PORT. The addresses below have the form IP:PORT.
	Name string `max:"addr"`
	// Answer holds the addresses that the name servers gave last.
	Answer []string `max:"addr"`
	// Reached is the address at which the name's owner, the peer that the name stands for, last
	// proved its identity. It may be empty.
	Reached string `max:"addr"`
}

// Cache remembers the addresses of names, so that Dial and Listen work while the name servers are
// dead or out of date. The owner of a name is the peer that the name stands for. A dial begins a
// look-up, waits for it no longer than Patience, and then uses what the cache has. There are three
// sources for a name, in order of preference:
//
//  1. The name servers' last answer.
//  2. The address at which the owner last proved its identity (Reached).
//  3. A hint, which is the address at which another node reaches the owner.
//
// The zero value is ready for use. Its methods are safe for concurrent use. An address with a
// literal IP is never looked up, and never replaced by another.
type Cache struct {
	// Patience is how long Dial waits for a look-up before it uses what the cache remembers. The
	// look-up itself goes on. The default is 50 ms.
	Patience time.Duration
	// Resolve, if not nil, is used instead of the package's function Resolve. Tests set it.
	Resolve func(ctx context.Context, local net.Addr, addr string) ([]*net.UDPAddr, error)

	// keepsAnswers makes the cache keep the last answer even after a reply that the name does
	// not exist.
	keepsAnswers bool

	mu      sync.Mutex
	records map[string]*record
	closed  bool
	queries sync.WaitGroup
}

// NewBucketCache returns a Cache for the servers of a storage bucket. Those servers may not prove
// their identity, and one name stands for many of them, so this cache does not rely on Reached.
// Instead it keeps the last addresses that the name servers gave until they give others.
func NewBucketCache() *Cache { return &Cache{Patience: bucketTimeout, keepsAnswers: true} }

// record is an Entry together with the state of that name that is not stored on disk. The Cache's
// mutex guards it.
type record struct {
	Entry
	// hint is where another node reaches the name's owner, or empty.
	hint string
	// query is the look-up under way, or nil.
	query *query
}

// query is one look-up. err may be read once done is closed.
type query struct {
	done   chan struct{}
	err    error
	cancel context.CancelFunc
}

// IsName reports whether the host in addr, which is HOST:PORT, is a name and not a literal IP.
func IsName(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	_, err := netip.ParseAddr(host)
	return host != "" && err != nil
}

// edit calls change with the record of name, under the mutex. It creates the record if needed, and
// evicts others if the cache is full. It does nothing for a literal IP.
func (cache *Cache) edit(name string, change func(*record)) {
	if !IsName(name) {
		return
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if cache.records == nil {
		cache.records = map[string]*record{}
	}
	if cache.records[name] == nil {
		// Make room by evicting arbitrary records that have no look-up under way.
		for other, rec := range cache.records {
			if len(cache.records) < maxNames {
				break
			} else if rec.query == nil {
				delete(cache.records, other)
			}
		}
		cache.records[name] = &record{Name: name}
	}
	change(cache.records[name])
}

// Add stores the entries, replacing any with the same names.
func (cache *Cache) Add(entries []Entry) {
	for _, e := range entries {
		cache.edit(e.Name, func(rec *record) { rec.Entry = e })
	}
}

// Names returns all names in the cache, sorted.
func (cache *Cache) Names() []string {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	return slices.Sorted(maps.Keys(cache.records))
}

// Entries returns the entries for the given names. It leaves out a name for which the cache has no
// address. The caller must not change the entries' slices.
func (cache *Cache) Entries(names ...string) (entries []Entry) {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	for _, name := range names {
		if rec := cache.records[name]; rec != nil && (len(rec.Answer) > 0 || rec.Reached != "") {
			entries = append(entries, rec.Entry)
		}
	}
	return entries
}

// Reached records that the owner of name has proved its identity at the address at. It does not
// matter which side has dialled. Any hint for the name is dropped.
func (cache *Cache) Reached(name string, at net.Addr) {
	cache.edit(name, func(rec *record) { rec.Reached, rec.hint = at.String(), "" })
}

// Hint records the address at which another node reaches the owner of name. It replaces the
// previous hint.
func (cache *Cache) Hint(name, at string) { cache.edit(name, func(rec *record) { rec.hint = at }) }

// candidates returns the addresses to dial for name, best first. fromDNS is the number of leading
// addresses that are from the name servers. Those come before the address that was last reached, so
// that a name can be moved away from a host that still runs.
func (cache *Cache) candidates(name string) (addrs []*net.UDPAddr, fromDNS int) {
	add := func(texts ...string) {
		for _, text := range texts {
			a, err := netip.ParseAddrPort(text)
			if err == nil && !contains(addrs, net.UDPAddrFromAddrPort(a)) {
				addrs = append(addrs, net.UDPAddrFromAddrPort(a))
			}
		}
	}
	cache.edit(name, func(rec *record) {
		// Among the name servers' addresses, try the one that worked last time first. add skips
		// duplicates and empty strings.
		if slices.Contains(rec.Answer, rec.Reached) {
			add(rec.Reached)
		}
		add(rec.Answer...)
		fromDNS = len(addrs)
		add(rec.Reached, rec.hint)
	})
	return addrs, fromDNS
}

func contains(addrs []*net.UDPAddr, a *net.UDPAddr) bool {
	return slices.ContainsFunc(addrs, func(other *net.UDPAddr) bool {
		return a.String() == other.String()
	})
}

// startLookUp returns the look-up of name that is in progress, or begins one. The look-up outlives
// its caller, so that a late answer serves the next dial.
func (cache *Cache) startLookUp(local net.Addr, name string) (q *query) {
	cache.edit(name, func(rec *record) {
		q = rec.query
		if q != nil {
			return
		}
		q = &query{done: make(chan struct{})}
		if cache.closed {
			q.err = net.ErrClosed
			close(q.done)
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), lookUpTimeout)
		rec.query = q
		q.cancel = cancel
		cache.queries.Go(func() { cache.resolveName(ctx, q, local, name) })
	})
	return q
}

// resolveName carries out q. If the look-up fails, the last answer stays. A reply that the name
// does not exist clears it, unless keepsAnswers is set.
func (cache *Cache) resolveName(ctx context.Context, q *query, local net.Addr, name string) {
	defer q.cancel()
	defer close(q.done)
	resolve := cache.Resolve
	if resolve == nil {
		resolve = Resolve
	}

	addrs, err := resolve(ctx, local, name)
	cache.edit(name, func(rec *record) {
		rec.query = nil
		q.err = err
		dns, ok := errors.AsType[*net.DNSError](err)
		if err == nil || (ok && dns.IsNotFound && !cache.keepsAnswers) {
			rec.Answer = nil
		}
		for _, a := range addrs[:min(len(addrs), maxAnswer)] {
			rec.Answer = append(rec.Answer, a.String())
		}
	})
}

// wait waits for the look-up to end, and reports whether it has. It gives up after timeout, or
// defaultTimeout if that is 0, or when ctx ends.
func (q *query) wait(ctx context.Context, timeout time.Duration) bool {
	select {
	case <-q.done:
	case <-ctx.Done():
	case <-time.After(cmp.Or(timeout, defaultTimeout)):
	}
	select {
	case <-q.done:
		return true
	default:
		return false
	}
}

// Close ends the look-ups under way, and waits for them. Later dials use only what the cache
// remembers. It is idempotent.
func (cache *Cache) Close() {
	cache.mu.Lock()
	cache.closed = true
	for _, rec := range cache.records {
		if rec.query != nil {
			rec.query.cancel()
		}
	}
	cache.mu.Unlock()
	cache.queries.Wait()
}

type entriesKey struct{}

// WithEntries returns a context that carries entries. A client or a node that is opened with it
// adds them to its cache. The context is used so that the public API needs no parameter for this.
func WithEntries(ctx context.Context, entries []Entry) context.Context {
	return context.WithValue(ctx, entriesKey{}, entries)
}

// EntriesOf returns what WithEntries has put into ctx, if anything.
func EntriesOf(ctx context.Context) []Entry {
	entries, _ := ctx.Value(entriesKey{}).([]Entry)
	return entries
}
