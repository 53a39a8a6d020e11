package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Kind is a kind of request.
type Kind uint8

// The kinds of requests. They are sent by a tenant, which is one simulated user of etcd's API. A
// "stored" key is one of the Mix.Keys keys that are written before the load begins. A resource is
// the set of keys under one prefix (see Mix.Resources).
//
// Reads are linearizable by default. Update, Create and Delete are the transactions of a Kubernetes
// API server.
const (
	Put Kind = iota // overwrites a stored key
	Get             // reads a stored key, or a range of them
	// Update overwrites a stored key if that still has the revision which the tenant knows.
	// Otherwise it reads the key and tries again.
	Update
	Create // writes a new key if it does not exist
	// Delete removes the oldest key that Create made. If there is none, a Create is sent instead.
	Delete
	List  // reads a resource in pages, all at one revision
	Count // counts the keys of a resource
	Grant // grants a lease, which gets no keys and expires
	// Progress sends a progress request on a stream of watches. Its latency is not measured,
	// because a server need not answer.
	Progress
	Status // asks for the status of the member
	// Compact discards the history of all keys of the tenant, up to the revision that the tenant
	// had at the previous Compact.
	Compact
	// KeepAlive renews the tenant's leases in turn, one per request. Until Mix.Leases leases exist,
	// a Grant is sent instead.
	KeepAlive
	Custom // calls Request.Do
	// kinds is the number of kinds.
	kinds
)

var kindNames = [kinds]string{
	"put", "get", "update", "create", "delete", "list", "count", "grant", "progress", "status", "compact",
	"keepalive", "custom",
}

// String returns the name in lower case.
func (k Kind) String() string { return kindNames[k] }

// Request describes one kind of request in a Mix, and how often it is sent. Several Requests of a
// mix may have the same Kind.
type Request struct {
	Kind Kind
	// Rate is the number of requests that each tenant sends per second. In a load that runs at full
	// speed, only the proportions of the rates matter.
	Rate float64
	// Bytes is the size of the value of a Put, an Update or a Create. Zero means Mix.ValueBytes.
	Bytes int
	// Page is the number of keys in a page of a List. Zero means 500.
	Page int
	// KeysOnly leaves the values out of a List.
	KeysOnly bool
	// TTL is the time to live of the lease of a Grant or a KeepAlive. Zero means 15 s.
	TTL time.Duration
	// Span is the number of adjacent keys that a Get reads. More than one needs a mix with a single
	// resource.
	Span int
	// Serializable lets any replica answer a Get.
	Serializable bool
	// Do makes a Custom request for the tenant with the given index. It must not change the keys
	// that the other requests use.
	Do func(ctx context.Context, tenant int) error
}

// Mix describes the data of one tenant, and the requests that it sends. A load simulates several
// tenants, each with its own keys, watches and connections. The load is either paced, which means
// that it sends at the rates of the mix, or runs at full speed.
type Mix struct {
	// Connections is how many connections the caller should open for each tenant. Requests and
	// watches are spread over them in turn.
	Connections int
	// Resources is the number of key prefixes, like the resources of Kubernetes, among which the
	// keys are divided evenly. Zero means one for each watch, and at least one.
	Resources int
	// Watches is the number of watches. Each watches one resource, assigned in turn, and asks for
	// previous values. The watches of one connection share a stream.
	Watches int
	// Keys is the number of keys that are stored before the first request, and ValueBytes is the
	// size of their values. All values are random, so they do not compress.
	Keys, ValueBytes int
	// Leases is the number of leases that KeepAlive renews in turn.
	Leases int
	// Requests lists the requests to send. It may be empty in a paced load, whose tenants are
	// then idle.
	Requests []Request
}

// Rate returns the number of requests per second and tenant.
func (m Mix) Rate() (sum float64) {
	for _, r := range m.Requests {
		sum += r.Rate
	}
	return sum
}

// AtRate returns a copy of the mix whose rates are scaled so that their sum is rate.
func (m Mix) AtRate(rate float64) Mix {
	factor := rate / m.Rate()
	m.Requests = slices.Clone(m.Requests)
	for i := range m.Requests {
		m.Requests[i].Rate = max(m.Requests[i].Rate*factor, minRate)
	}
	return m
}

// Without returns the mix without the requests of one kind.
func (m Mix) Without(kind Kind) Mix {
	m.Requests = slices.DeleteFunc(slices.Clone(m.Requests), func(r Request) bool {
		return r.Kind == kind
	})
	return m
}

// Validate returns an error that lists every mistake in the mix, or nil.
func (m Mix) Validate() error {
	var errs []error
	if min(m.Connections, m.Resources, m.Watches, m.Keys, m.ValueBytes) < 0 {
		errs = append(errs, errors.New("a number of the mix is negative"))
	}

	for _, r := range m.Requests {
		errs = append(errs, m.validateRequest(r))
	}
	return errors.Join(errs...)
}

// validateRequest returns the first mistake in one request of the mix, or nil.
func (m Mix) validateRequest(r Request) error {
	if r.Kind >= kinds {
		return fmt.Errorf("there is no request of kind %d", r.Kind)
	}
	rateInRange := r.Rate >= minRate && r.Rate <= maxRate // false for NaN too
	if !rateInRange || r.Bytes < 0 || r.Page < 0 || r.TTL < 0 {
		return fmt.Errorf("a number is out of range in {Kind:%v Rate:%v Bytes:%d Page:%d KeysOnly:%t TTL:%v}",
			r.Kind, r.Rate, r.Bytes, r.Page, r.KeysOnly, r.TTL)
	}

	usesStoredKeys := r.Kind == Put || r.Kind == Get || r.Kind == Update
	switch {
	case usesStoredKeys && m.Keys == 0:
		return fmt.Errorf("%s needs stored keys", r.Kind)
	case r.Kind == Progress && m.Watches == 0:
		return fmt.Errorf("%s needs a watch", r.Kind)
	case r.Kind == KeepAlive && m.Leases < 1:
		return fmt.Errorf("%s needs a lease", r.Kind)
	case r.Kind == Custom && r.Do == nil:
		return fmt.Errorf("%s needs a function", r.Kind)
	}

	severalResources := cmp.Or(m.Resources, m.Watches) > 1
	if r.Span > 1 && (r.Span > m.Keys || severalResources) {
		return fmt.Errorf("a span of %d needs that many keys in a single resource", r.Span)
	}
	return nil
}

// pick chooses a request with a probability in proportion to its rate. x must be a random number
// between 0 and m.Rate().
func (m Mix) pick(x float64) *Request {
	for i := range m.Requests {
		x -= m.Requests[i].Rate
		if x < 0 {
			return &m.Requests[i]
		}
	}
	return &m.Requests[0] // reached only through a rounding error
}
