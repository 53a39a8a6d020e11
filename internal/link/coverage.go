package link

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// coverage says how many of the source's voting members the link's URLs lead to. Nodes dial no
// other address, so the members that are left out may live and take writes while every URL is dead.
// The zero value stands for a source whose members are not known.
//
// A member counts as named once it has served a read at one of the URLs. What it advertises proves
// nothing, since that may be an address that no node can reach.
type coverage struct {
	// MemberIDs and URLs are digests of the members' ids and of the endpoints for which Named was
	// counted.
	MemberIDs, URLs uint64
	Members, Named  int
}

// coverageOf counts the members that have answered at endpoints, and returns the others.
func coverageOf(
	members []source.Member,
	endpoints []string,
	answered map[uint64]bool,
) (c coverage, unnamed []source.Member) {
	if len(members) == 0 {
		return c, nil
	}
	var ids []byte
	for _, m := range members {
		ids = binary.BigEndian.AppendUint64(ids, m.ID)
		if !answered[m.ID] {
			unnamed = append(unnamed, m)
		}
	}
	return coverage{digest(ids), digestOfURLs(endpoints), len(members), len(members) - len(unnamed)}, unnamed
}

func digestOfURLs(endpoints []string) uint64 {
	return digest([]byte(strings.Join(slices.Sorted(slices.Values(endpoints)), ",")))
}

func digest(b []byte) uint64 {
	h := fnv.New64a()
	h.Write(b)
	return h.Sum64()
}

// after returns c with what an earlier count has found, because a member stays named while it
// is down.
func (c coverage) after(earlier coverage) coverage {
	if c.MemberIDs == earlier.MemberIDs && c.URLs == earlier.URLs {
		c.Named = max(c.Named, earlier.Named)
	}
	return c
}

// at returns c for the present endpoints. If they were changed while the source was down, each is
// believed to name a member.
func (c coverage) at(endpoints []string) coverage {
	if c.URLs != digestOfURLs(endpoints) {
		c.Named = min(len(endpoints), c.Members)
	}
	return c
}

func (c coverage) complete() bool { return c.Named >= min(c.Members, enoughMembers) }

// meetsEveryQuorum reports whether the source cannot take writes without one of the named members.
func (c coverage) meetsEveryQuorum() bool { return c.Named >= min((c.Members+1)/2, enoughMembers) }

func (c coverage) String() string {
	return fmt.Sprintf("the URLs lead to only %d of the source's %d voting members", c.Named, c.Members)
}

// answered adds the members that have served a voter, now or earlier, to a set.
func (s surveyResult) answered(set map[uint64]bool) map[uint64]bool {
	for _, v := range s.views {
		for _, a := range v.Answers {
			set[a.Member] = true
		}
	}
	return set
}

// remembered returns the coverage as far as the voters remember the source.
func (s surveyResult) remembered() coverage {
	var longest []source.Member
	for _, v := range s.views {
		if len(v.Members) > len(longest) {
			longest = v.Members
		}
	}
	c, _ := coverageOf(longest, s.endpoints, s.answered(map[uint64]bool{}))
	return c
}

// knownCoverage is the coverage of a source that cannot be asked for its members. The voters'
// memory stands in for the link until the upgrade is finalized.
func (r *runner) knownCoverage(s surveyResult) coverage {
	if stored := leaderStateOf(r.link()).Coverage; stored.Members > 0 {
		return stored.at(s.endpoints)
	}
	return s.remembered()
}

func (m *Manager) storesCoverage() bool { return m.host.View().Level() >= level.Version05 }

// firstCoverage returns what a new link stores, in case its source is lost before the first survey.
func (m *Manager) firstCoverage(ctx context.Context, s linkwire.Source, clusterID uint64) coverage {
	q := operatorQuestion
	q.Timeout = probeTimeout
	view, err := m.prober.Probe(
		ctx,
		source.Config{
			Endpoints:   s.Endpoints,
			Credentials: s.Credentials,
			ClusterID:   clusterID,
			Dial:        m.dial,
		},
		q,
	)
	if err != nil || !m.storesCoverage() {
		return coverage{}
	}
	return surveyResult{endpoints: s.Endpoints, views: []voterView{{View: view}}}.remembered()
}

// storeCoverage leaves c for later leaders. If that fails, the next survey tries again. It waits
// for a copy under way, which any change of the link's settings would discard.
func (r *runner) storeCoverage(ctx context.Context, c coverage) {
	l := r.link()
	if c == leaderStateOf(l).Coverage ||
		l.State != linkwire.Following ||
		l.Successor != 0 ||
		r.copying.active.Load() ||
		!r.m.storesCoverage() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_ = r.configure(ctx, func(_ *linkwire.Source, n *leaderState) { n.Coverage = c })
}
