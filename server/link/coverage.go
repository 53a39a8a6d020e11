package link

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"flotilla/internal/format/linkwire"
	"flotilla/server/link/source"
)

// coverage says how many of the source's voting members the link's URLs (its endpoints) lead to.
//
// The coverage matters when the source seems lost. Nodes dial only the link's URLs. If the source
// has five members and the link has URLs for two, both URLs can be dead while the other three
// members still take writes.
//
// A member is called "named" if a URL leads to it. It counts as named once it has served a read at
// one of the URLs. The address that a member advertises is no proof, because that address may be
// unreachable from this cluster.
//
// The count comes from surveys, in which the keyspace's leader has each of the keyspace's voters
// try to read from the source. A lost source cannot list its members, so the leader stores the
// count in the link beforehand (leaderState.Coverage). The zero value stands for a source whose
// members are not known.
type coverage struct {
	// MemberIDs and URLs are digests of the members' ids and of the endpoints for which Named was
	// counted.
	MemberIDs, URLs uint64
	// Members is the number of voting members, and Named the number that the URLs lead to.
	Members, Named int
}

// coverageOf returns the coverage for the given members and endpoints, and the members that are not
// named. answered has the ids of the members that have served a read.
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
	return coverage{
		MemberIDs: digest(ids),
		URLs:      digestOfURLs(endpoints),
		Members:   len(members),
		Named:     len(members) - len(unnamed),
	}, unnamed
}

func digestOfURLs(endpoints []string) uint64 {
	return digest([]byte(strings.Join(slices.Sorted(slices.Values(endpoints)), ",")))
}

func digest(b []byte) uint64 {
	h := fnv.New64a()
	h.Write(b)
	return h.Sum64()
}

// mergedWith merges an earlier coverage into c. If both are for the same members and URLs, the
// result has the higher count of named members. So a member that was named earlier stays named
// while it is down.
func (c coverage) mergedWith(earlier coverage) coverage {
	if c.MemberIDs == earlier.MemberIDs && c.URLs == earlier.URLs {
		c.Named = max(c.Named, earlier.Named)
	}
	return c
}

// forEndpoints returns c adjusted to the link's current endpoints. If the endpoints were changed
// while the source was down, they cannot be verified, and each is assumed to lead to a different
// member.
func (c coverage) forEndpoints(endpoints []string) coverage {
	if c.URLs != digestOfURLs(endpoints) {
		c.Named = min(len(endpoints), c.Members)
	}
	return c
}

// complete reports whether the URLs lead to all members. However large the source is, enoughMembers
// (five) named members count as all.
func (c coverage) complete() bool { return c.Named >= min(c.Members, enoughMembers) }

// meetsEveryQuorum reports whether every quorum of the source includes a named member, so that the
// source cannot take writes while all URLs are dead. That is so if at least half of the members are
// named, because the others are then no majority. For a large source, enoughMembers named members
// are accepted instead, as in complete.
func (c coverage) meetsEveryQuorum() bool { return c.Named >= min((c.Members+1)/2, enoughMembers) }

func (c coverage) String() string {
	return fmt.Sprintf("the URLs lead to only %d of the source's %d voting members", c.Named, c.Members)
}

// addServingMembers adds to set the ids of the source's members that have served a read to one of
// the keyspace's voters, in this survey or earlier. It returns set.
func (s surveyResult) addServingMembers(set map[uint64]bool) map[uint64]bool {
	for _, v := range s.views {
		for _, a := range v.Answers {
			set[a.Member] = true
		}
	}
	return set
}

// rememberedCoverage computes the coverage from the longest list of the source's members that any
// voter remembers.
func (s surveyResult) rememberedCoverage() coverage {
	var longest []source.Member
	for _, v := range s.views {
		if len(v.Members) > len(longest) {
			longest = v.Members
		}
	}
	c, _ := coverageOf(longest, s.endpoints, s.addServingMembers(map[uint64]bool{}))
	return c
}

// knownCoverage returns the coverage of a source that cannot be asked for its members. It prefers
// the coverage that is stored in the link. If there is none, it uses the members that the voters
// remember.
func (r *runner) knownCoverage(s surveyResult) coverage {
	if stored := leaderStateOf(r.link()).Coverage; stored.Members > 0 {
		return stored.forEndpoints(s.endpoints)
	}
	return s.rememberedCoverage()
}

// initialCoverage probes the source from this node, and returns the coverage that a new link
// stores. The link needs it if its source is lost before the first survey.
func (m *Manager) initialCoverage(ctx context.Context, s linkwire.Source, clusterID uint64) coverage {
	q := operatorQuestion
	q.Timeout = probeTimeout
	cfg := source.Config{
		Endpoints:   s.Endpoints,
		Credentials: s.Credentials,
		ClusterID:   clusterID,
		Dial:        m.dial,
	}
	view, err := m.prober.Probe(ctx, cfg, q)
	if err != nil {
		return coverage{}
	}
	return surveyResult{endpoints: s.Endpoints, views: []voterView{{View: view}}}.rememberedCoverage()
}

// storeCoverage stores c in the link for later leaders. If that fails, the next survey tries again.
func (r *runner) storeCoverage(ctx context.Context, c coverage) {
	l := r.link()
	if c == leaderStateOf(l).Coverage || l.State != linkwire.Following {
		return
	}
	// Any change of the link's settings would discard a new copy of the source that is about to
	// replace the keyspace (Successor), or that is still being made.
	newCopyUnderWay := l.Successor != 0 || r.copying.active.Load()
	if newCopyUnderWay {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_ = r.configure(ctx, func(_ *linkwire.Source, n *leaderState) { n.Coverage = c })
}
