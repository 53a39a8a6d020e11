package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/singleflight"

	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
)

// Prober tests whether this node can use a source. One such test is a probe, which has these steps:
//
//  1. It reads the link's credentials from their directory.
//  2. For each member of the source, it checks that a server answers at the member's address
//     (checkReachable).
//  3. It tries a linearizable read at that member (ask).
//
// A thousand links may have their sources at the same addresses, so a Prober remembers two things:
//   - For each address, the outcome of the last connection. All links share it, so an address that
//     is down is dialled once for all.
//   - For each source, the outcome of the last read at each endpoint.
//
// The zero value is usable, and safe for concurrent use.
type Prober struct {
	// reading allows only one read of each directory of credentials at a time, so that a hung disk
	// does not pile up goroutines.
	reading singleflight.Group

	mu        sync.Mutex
	sources   map[sourceKey]*probedSource
	addresses map[addressKey]*probedAddress
	// swept is when the unused entries of the two maps were last dropped.
	swept time.Time
}

// Question holds the options of a probe, mainly how old the results of earlier probes may be that
// it reuses. A member "serves" the probe's read if that read succeeds.
type Question struct {
	// Timeout bounds the wait for the members.
	Timeout time.Duration
	// ConnectedWithin is how long the outcome of an attempt to connect to an address may be reused.
	// The attempt may have been made for another link.
	ConnectedWithin time.Duration
	// ServedWithin and FailedWithin say how long the outcome of an earlier read may be reused,
	// provided that the member accepts connections and the credentials are the same. A served read
	// is reused for ServedWithin. A failed one is reused for as long as reads had been failing
	// before it, up to FailedWithin. After 8 seconds of failures, for example, the next read is
	// made 8 seconds later.
	ServedWithin, FailedWithin time.Duration
	// UntilServed ends the probe as soon as one member serves the read. The answers of the others
	// then mean nothing.
	UntilServed bool
	// Insist has two effects. A failed read is repeated until its answer is conclusive or Timeout
	// has passed. And if this node cannot read the credentials, it connects without any, to learn
	// at least whether the members are reachable. Without Insist, such a node asks no member.
	Insist bool
}

// View is the result of a probe: what one node sees of a source.
type View struct {
	// Credentials says why the node cannot read the credentials, or is empty.
	Credentials string
	// Answers has one answer for each endpoint, or none if the node has asked no member.
	Answers []Answer
	// Members are the voting members, as the source has last listed them to this node.
	Members []Member
}

// Answer is the outcome of a linearizable read at one endpoint.
type Answer struct {
	// Kind and Detail are the kind and the text of the read's error. Both are empty if the read
	// was served.
	Kind   Kind
	Detail string
	// Member is the id of the member that has last served a read at this endpoint, or 0.
	Member uint64
}

// Member is a voting member of a source. URL is the first client URL that it advertises. It is only
// shown to operators, and never dialled.
type Member struct {
	ID  uint64
	URL string
}

type sourceKey struct {
	endpoints, credentials string
	clusterID              uint64
}

// probedSource is what a Prober remembers of one source. Prober.mu guards it.
type probedSource struct {
	used    time.Time
	secrets *secrets
	reads   []probedRead // by endpoint
	members []Member
}

// probedRead is the last read at an endpoint. at is when it was made. sameKindSince is when the
// current series of reads with the same Kind of answer began. secrets are the credentials that the
// read used, or nil if its answer must not be reused.
type probedRead struct {
	Answer
	secrets           *secrets
	at, sameKindSince time.Time
}

// addressKey identifies an address. It includes the TLS server name, because a load balancer may
// route by that name.
type addressKey struct{ scheme, host, serverName string }

// probedAddress is the outcome of the last connection to an address.
type probedAddress struct {
	used time.Time // guarded by Prober.mu

	// dialMu is held while connecting, and guards the fields below.
	dialMu   ctxMutex
	dialedAt time.Time
	// failure is the error of the connection. It is nil if a server has answered, even if only to
	// refuse the certificate.
	failure error
	// onlyFor is set if the failure may concern only this one source. A server can close a
	// connection because of a limit of that source's tenant, so other sources must dial for
	// themselves.
	onlyFor *probedSource
}

// Probe asks all members of a source in parallel. It keeps no connection.
func (p *Prober) Probe(ctx context.Context, cfg Config, q Question) (view View, _ error) {
	c, err := New(cfg)
	if err != nil {
		return view, err
	}
	defer c.Close()

	remembered := p.sourceEntry(cfg, len(c.members))
	s, err := p.readSecrets(ctx, cfg.Credentials, remembered)
	if err != nil {
		view.Credentials, s = err.Error(), &secrets{}
	}
	if err == nil || q.Insist {
		// Give the client the secrets that were just read. It would read the files again when its
		// last check of them is too old. Dating that check in the future prevents that during
		// the probe.
		c.cluster.credentials.valid = s
		c.cluster.credentials.checked = time.Now().Add(q.Timeout)
		ctx, cancel := context.WithTimeout(ctx, q.Timeout)
		defer cancel()
		thisProbe := probe{Prober: p, Question: q, remembered: remembered, secrets: s, anonymous: err != nil}
		view.Answers = make([]Answer, len(c.members))
		err = inParallel(ctx, len(c.members), func(ctx context.Context, i int) error {
			view.Answers[i] = thisProbe.askUntilSure(ctx, c.members[i])
			if q.UntilServed && view.Answers[i].Kind == "" {
				cancel()
			}
			return nil
		})
		if err != nil {
			return View{}, err
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	view.Members = remembered.members
	for i := range view.Answers {
		view.Answers[i].Member = remembered.reads[i].Member
	}
	return view, nil
}

// sourceEntry returns what p remembers of a source, and creates the entry if there is none. Now and
// then it also drops the entries that have not been used for forgetAfter.
func (p *Prober) sourceEntry(cfg Config, endpoints int) *probedSource {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if p.sources == nil {
		p.sources = map[sourceKey]*probedSource{}
		p.addresses = map[addressKey]*probedAddress{}
	}
	if now.Sub(p.swept) > forgetAfter {
		p.swept = now
		maps.DeleteFunc(p.sources, func(_ sourceKey, s *probedSource) bool {
			return now.Sub(s.used) > forgetAfter
		})
		maps.DeleteFunc(p.addresses, func(_ addressKey, a *probedAddress) bool {
			return now.Sub(a.used) > forgetAfter
		})
	}

	key := sourceKey{strings.Join(cfg.Endpoints, ","), cfg.Credentials, cfg.ClusterID}
	if p.sources[key] == nil {
		p.sources[key] = &probedSource{reads: make([]probedRead, endpoints)}
	}
	p.sources[key].used = now
	return p.sources[key]
}

// addressEntry returns what p remembers of an address, and creates the entry if there is none.
func (p *Prober) addressEntry(key addressKey) *probedAddress {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.addresses[key] == nil {
		p.addresses[key] = &probedAddress{dialMu: newCtxMutex()}
	}
	p.addresses[key].used = time.Now()
	return p.addresses[key]
}

// readSecrets reads the credentials in dir, and stores them in remembered. It gives up after
// readTimeout, although the read goes on in the background.
func (p *Prober) readSecrets(ctx context.Context, dir string, remembered *probedSource) (*secrets, error) {
	var old *secrets
	guard.Locked(&p.mu, func() { old = remembered.secrets })
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()

	result := p.reading.DoChan(dir, func() (s any, err error) {
		err = guard.Catch(func() (err error) {
			s, err = readSecrets(dir, old)
			return err
		})
		return s, err
	})
	select {
	case read := <-result:
		if read.Err != nil {
			return nil, read.Err
		}
		s := read.Val.(*secrets)
		guard.Locked(&p.mu, func() { remembered.secrets = s })
		return s, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("reading %s takes longer than %v", dir, readTimeout)
	}
}

// probe is one call of Prober.Probe.
type probe struct {
	*Prober
	Question
	remembered *probedSource
	secrets    *secrets
	// anonymous is set if the credentials cannot be read. secrets is empty then.
	anonymous bool
}

// askUntilSure asks a member. With Insist, it asks again until the answer is conclusive or ctx
// ends. An answer that the end of ctx has cut short does not replace an earlier one.
func (p probe) askUntilSure(ctx context.Context, m *member) Answer {
	last := p.ask(ctx, m)
	// A served read (the kind ""), refused credentials and a suspension are conclusive.
	for p.Insist &&
		!slices.Contains([]Kind{"", Credentials, Suspended}, last.Kind) &&
		syncutil.Sleep(ctx, probeRetry) == nil {
		// Keep the new answer, unless it is Unreachable only because ctx has ended.
		if next := p.ask(ctx, m); next.Kind != Unreachable || !ended(ctx) {
			last = next
		}
	}
	return last
}

// ask returns one member's answer to a read. It reuses an earlier answer if the Question
// allows that.
func (p probe) ask(ctx context.Context, m *member) Answer {
	read := &p.remembered.reads[m.index]
	if err := p.checkReachable(ctx, m); err != nil {
		// Forget the last read, because another server may come back at this address. A cancelled
		// probe says nothing about the address, and keeps the read.
		if !errors.Is(ctx.Err(), context.Canceled) {
			guard.Locked(&p.mu, func() { read.secrets = nil })
		}
		return answerOf(err)
	}

	var last probedRead
	guard.Locked(&p.mu, func() { last = *read })
	if p.mayReuse(last) {
		return last.Answer
	}

	var id uint64
	var members []Member
	// m.view is a client for this member alone. Asking for the revision is the linearizable read.
	err := m.view().do(ctx, func(s *session) (err error) {
		_, err = s.revision(ctx)
		if err == nil {
			id, members, _ = s.listMembers(ctx) // a failure to list them does not fail the probe
		}
		return err
	})
	answer := answerOf(err)
	switch {
	case p.anonymous && answer.Kind != "" && answer.Kind != Unreachable:
		// The server has answered with an error. Without credentials, this node cannot judge that
		// error, so report the missing credentials instead.
		return answerOf(m.errorf(Credentials, "a server answers there, and this node has no credentials for it"))
	case p.anonymous, errors.Is(ctx.Err(), context.Canceled) && err != nil:
		// Do not remember an answer without credentials, or one that was cut short.
		return answer
	}

	p.remember(read, answer, id, members)
	return answer
}

// mayReuse reports whether an earlier read is recent enough, and was made with the same
// credentials. A failure is reused for as long as reads had been failing, which makes a backoff
// that doubles.
func (p probe) mayReuse(last probedRead) bool {
	reuseFor := p.ServedWithin
	if last.Kind != "" {
		reuseFor = min(p.FailedWithin, last.at.Sub(last.sameKindSince))
	}
	sameSecrets := last.secrets != nil && last.secrets.digest == p.secrets.digest
	return sameSecrets && !p.anonymous && time.Since(last.at) < reuseFor
}

// remember stores answer in read. id is the member that has answered, and members is its list of
// the voting members. If id is 0, those are not known, and the earlier ones stay.
func (p probe) remember(read *probedRead, answer Answer, id uint64, members []Member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	read.at = time.Now()
	if read.secrets == nil || read.Kind != answer.Kind {
		read.sameKindSince = read.at
	}

	read.Kind = answer.Kind
	read.Detail = answer.Detail
	read.secrets = p.secrets
	if id != 0 {
		read.Member, p.remembered.members = id, members
	}
}

// checkReachable returns an error if no server answers at m's address. It reuses the outcome of a
// recent connection by any link, and only one link dials an address at a time.
func (p probe) checkReachable(ctx context.Context, m *member) error {
	address := p.addressEntry(addressKey{m.url.Scheme, m.url.Host, p.secrets.serverName})
	oldest := time.Now().Add(-p.ConnectedWithin)
	if err := address.dialMu.lock(ctx); err != nil {
		return m.errorf(Unreachable, "no connection in time: %w", err)
	}
	defer address.dialMu.unlock()
	outdated := !address.dialedAt.After(oldest)
	forAnotherSource := address.onlyFor != nil && address.onlyFor != p.remembered
	if outdated || forAnotherSource {
		if err := p.dialAndRecord(ctx, m, address); err != nil {
			return err
		}
	}

	if address.failure != nil {
		return m.errorf(Unreachable, "%w", address.failure)
	}
	return nil
}

// dialAndRecord connects to m, and stores the outcome in address, even if it is a failure. It
// returns an error only if ctx has left too little time for an outcome. The caller holds
// address.dialMu.
func (p probe) dialAndRecord(ctx context.Context, m *member, address *probedAddress) error {
	// Do not dial without time left. The outcome would not be stored, so every waiting link
	// would dial too.
	if ended(ctx) {
		return m.errorf(Unreachable, "no connection in time: %w", cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}

	began := time.Now()
	dialing, cancel := context.WithTimeout(ctx, lastTimeout)
	defer cancel()
	conn, err := m.connect(dialing)
	if err == nil {
		m.release(conn)
	}

	failedBefore := address.failure != nil
	switch {
	case KindOf(err) != Unreachable:
		// A server has answered, even if only to refuse the certificate.
		address.failure, address.onlyFor = nil, nil
	case ended(dialing) && time.Since(began) < failoverTimeout:
		// The caller's deadline has cut this try short, before the time that a member normally
		// gets (failoverTimeout). Do not store the failure, so that it does not count for
		// other links.
		return err
	case ended(dialing), failedBefore && address.onlyFor != p.remembered:
		// The failure counts for all sources in two cases. One is a timeout. The other is that
		// the previous try has failed too, and that failure was another source's or already
		// counted for all.
		address.failure, address.onlyFor = errors.Unwrap(err), nil
	default:
		// Only this source is known to fail here, perhaps because of its tenant's limit.
		address.failure, address.onlyFor = errors.Unwrap(err), p.remembered
	}
	address.dialedAt = time.Now()
	return nil
}

// answerOf turns the error of a read into an Answer. For nil, the Answer has the empty Kind.
func answerOf(err error) Answer {
	switch kind := KindOf(err); {
	case err == nil:
		return Answer{}
	case kind == "": // the probe was cancelled
		return Answer{Kind: Unreachable, Detail: err.Error()}
	default:
		return Answer{Kind: kind, Detail: err.Error()}
	}
}

// VotingMembers lists the source's voting members, as one member knows them. It makes no entry in
// the source's log.
func (c *Client) VotingMembers(ctx context.Context) ([]Member, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) ([]Member, error) {
		_, members, err := s.listMembers(ctx)
		return members, err
	})
}

// listMembers returns the id of the member that answers, and the voting members, sorted by id.
func (s *session) listMembers(ctx context.Context) (self uint64, members []Member, _ error) {
	var list pb.MemberListResponse
	if err := s.call(ctx, pb.Cluster_MemberList_FullMethodName, &pb.MemberListRequest{}, &list); err != nil {
		return 0, nil, err
	}
	for _, m := range list.Members {
		if !m.IsLearner {
			// Take the first URL, or "" if there is none.
			url, _, _ := strings.Cut(strings.Join(m.ClientURLs, ","), ",")
			members = append(members, Member{m.ID, fmt.Sprintf("%.*s", maxQuotedBytes, url)})
		}
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return list.Header.GetMemberId(), members, nil
}
