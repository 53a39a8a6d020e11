package standby

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/replica/guard"
	"flotilla/quictransport/pki"
	"flotilla/server/keyspaces"
)

// The terms of a keyspace are its quota, its settings and its access. Those of the source are
// written as a file for package declared, which plans and makes the changes as it does for
// `flotilla apply`.

// localCluster lets package declared work on this node's cluster, without a connection.
type localCluster struct {
	*flotilla.Admin
	node *keyspaces.Node
}

// Command implements ops.Sender for the one command that these files need.
func (c localCluster) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	if name != ops.Describe.Name {
		return nil, fmt.Errorf("%s: %w", name, errors.ErrUnsupported)
	}
	q, err := ops.Describe.DecodeRequest(request)
	if err != nil {
		return nil, err
	}
	d, err := c.node.Describe(ctx, q)
	if err != nil {
		return nil, err
	}
	return ops.Describe.EncodeReply(d)
}

// termsPlan has the changes that give keyspaces here the terms of the source.
type termsPlan struct {
	plan *declared.Plan
	// issuers has the new lists of the keyspaces in which they differ.
	issuers map[string][]catalog.Issuer
	// untrusted has the keyspaces with a CA that this cluster refuses, and refusal the reason for
	// one of them.
	untrusted []string
	refusal   error
}

// planTerms compares the terms of some pairs, which all have a side at the source.
func (c *comparison) planTerms(ctx context.Context, local localCluster, pairs []pair) (*termsPlan, error) {
	t := &termsPlan{issuers: map[string][]catalog.Issuer{}}
	differing := ops.Description{}
	for _, p := range pairs {
		if want := c.issuersOf(p.there); p.here != nil && !slices.Equal(want, p.here.Issuers) {
			t.issuers[p.name] = want
		}
		if p.here == nil || !sameTrust(p) || p.here.Open != p.there.Open || p.here.Suspended != p.there.Suspended ||
			p.here.Quota != p.there.Quota || !slices.Equal(p.here.Settings, p.there.Settings) {
			differing.Keyspaces = append(differing.Keyspaces, *p.there.DescribedKeyspace)
		}
	}

	state, err := declared.StateOf(&differing)
	if err != nil {
		return nil, err
	}

	var file declared.File
	for _, name := range slices.Sorted(maps.Keys(state.Keyspaces)) {
		p := pair{name, c.local[name], c.remote[name]}
		original := state.Keyspaces[name]
		original.Trust = slices.DeleteFunc(original.Trust, func(ca *x509.Certificate) bool {
			return !t.canTrust(local, p, ca)
		})
		k := original.Declare(name)
		k.Suspended = &original.Suspended
		if _, err := declared.ParseQuota(k.Quota); err != nil || p.here != nil && !takesQuota(p) {
			k.Quota = ""
		}
		if p.here != nil {
			c.keepPlacement(k.Settings, p.here.Settings)
		}
		file.Keyspaces = append(file.Keyspaces, k)
	}
	t.plan, err = declared.PrepareWhatFits(ctx, local, file)
	return t, err
}

func sameTrust(p pair) bool {
	return slices.EqualFunc(p.here.Trust, p.there.Trust, func(a, b ops.TrustedCA) bool {
		return bytes.Equal(a.DER, b.DER)
	})
}

// canTrust reports whether the copy can have a CA of its original. One that has expired has no
// clients, and is not reported.
func (t *termsPlan) canTrust(local localCluster, p pair, ca *x509.Certificate) bool {
	if p.here != nil &&
		slices.ContainsFunc(p.here.Trust, func(has ops.TrustedCA) bool { return bytes.Equal(has.DER, ca.Raw) }) {
		return true
	}
	err := local.TryAuthority(ca)
	if err != nil && pki.CheckAuthority(ca) == nil {
		t.untrusted = append(t.untrusted, p.name)
		t.refusal = err
	}
	return err == nil
}

// takesQuota reports whether the copy can have the quota of its original. A quota below the size
// would stop the link, and the size is not known before the first copy is complete.
func takesQuota(p pair) bool {
	return p.there.Quota > p.here.Quota ||
		p.here.link.State != linkwire.Copying && max(p.there.Size, p.here.Size) <= p.there.Quota
}

// keepPlacement takes those settings out of wanted whose values here the source could not have. It
// then lacks them only because they did not fit it, so a tenant that fails over to a smaller site
// and comes back still has its five replicas and its zones.
func (c *comparison) keepPlacement(wanted map[string]string, current []ops.Setting) {
	var replicas uint64
	for _, s := range current {
		n, _ := strconv.ParseUint(s.Value, 10, 64) // the word default counts as none
		switch s.Name {
		case "replication", "read-replicas":
			replicas += n
		case "leader-zones":
			unknown := func(zone string) bool { return !slices.Contains(c.there.Zones, zone) }
			if s.Value != "default" && slices.ContainsFunc(strings.Split(s.Value, ","), unknown) {
				delete(wanted, s.Name)
			}
		}
	}
	if !slices.Contains(current, ops.Setting{Name: "replication", Value: "default"}) {
		if replicas > c.there.Nodes {
			delete(wanted, "replication")
			delete(wanted, "read-replicas")
		}
	} else if replicas > 0 && replicas+clusterReplication(c.there) > c.there.Nodes {
		delete(wanted, "read-replicas")
	}
}

func clusterReplication(s *ops.Site) uint64 {
	n, _ := strconv.ParseUint(settingOf(s.Description.Settings, "replication"), 10, 64)
	return n
}

func settingOf(settings []ops.Setting, name string) string {
	if i := slices.IndexFunc(settings, func(s ops.Setting) bool { return s.Name == name }); i >= 0 {
		return settings[i].Value
	}
	return ""
}

// issuersOf returns the issuers that a copy needs, so that every certificate for its name works
// that works at its original.
func (c *comparison) issuersOf(original *side) (list []catalog.Issuer) {
	for _, issuer := range slices.Concat(c.there.Issuers, original.Issuers) {
		if !slices.Contains(c.here.Issuers, issuer) &&
			!slices.Contains(list, issuer) &&
			len(list) < catalog.MaxAuthorities {
			list = append(list, issuer)
		}
	}
	return list
}

// heldBack returns the copies that keep a source with another life from being accepted without an
// operator. A source that was restored has the access rules of its backup, and lacks a distrust or
// a suspension that came later. The copy may be the only one to know of it.
func (c *comparison) heldBack() (names []string) {
	if c.there.Life == c.declared.Life {
		return nil
	}
	for _, p := range slices.Concat(c.copies, c.outdated) {
		sameSetting := func(name string) bool {
			return settingOf(p.here.Settings, name) == settingOf(p.there.Settings, name)
		}
		if !sameTrust(p) ||
			p.here.Open != p.there.Open ||
			p.here.Suspended != p.there.Suspended ||
			!slices.Equal(p.here.Issuers, c.issuersOf(p.there)) ||
			!sameSetting("audit-writes") ||
			!sameSetting("compaction") {
			names = append(names, p.name)
		}
	}
	return names
}

// seesAllOriginals reports whether heldBack could judge every copy. It cannot while a rebuilt
// source has yet to restore a keyspace.
func (c *comparison) seesAllOriginals() bool {
	mayBeCopy := func(name string) bool {
		k := c.local[name]
		return k != nil && (!k.Known || k.link.Follows())
	}
	return len(c.problems.names[missingThere]) == 0 && !slices.ContainsFunc(c.problems.names[unanswered], mayBeCopy)
}

// changed returns the keyspaces that the plan changes, sorted.
func (t *termsPlan) changed() []string {
	names := slices.Collect(maps.Keys(t.issuers))
	for _, change := range t.plan.Changes {
		names = append(names, change.Keyspace)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

var errSwitched = errors.New("the keyspace no longer follows the source")

// apply makes the changes. Each keyspace is asked just before whether it still follows, since one
// that has switched keeps its terms. The issuers come last, so that a copy is suspended before it
// accepts the certificates of a suspended tenant.
func (t *termsPlan) apply(ctx context.Context, local localCluster) error {
	stillFollows := func(ctx context.Context, name string) error {
		id, _ := local.node.Host().View().Keyspace(name)
		if l, here := local.node.LocalLink(id); id == 0 || here && !l.Follows() && l.State != linkwire.None {
			return errSwitched
		} else if here && l.Follows() {
			// a replica here needs no quorum, so a copy without one can still be suspended
			return nil
		}
		l, _, err := local.node.ReadLink(ctx, id)
		if err == nil && !l.Follows() {
			return errSwitched
		}
		return err
	}
	failure := t.plan.Apply(ctx, local, declared.Options{Timeout: changeTimeout, Before: stillFollows})
	var setting errgroup.Group
	setting.SetLimit(maxCopies)
	for name, issuers := range t.issuers {
		setting.Go(func() error {
			return guard.Catch(func() error {
				ctx, cancel := context.WithTimeout(ctx, changeTimeout)
				defer cancel()
				err := stillFollows(ctx, name)
				if err != nil || failure != nil && t.awaitsSuspension(local, name) {
					return err
				}
				return local.SetIssuers(ctx, name, issuers)
			})
		})
	}
	return errors.Join(failure, setting.Wait())
}

// awaitsSuspension reports whether the plan suspends a keyspace, and that has not happened.
func (t *termsPlan) awaitsSuspension(local localCluster, name string) bool {
	view := local.node.Host().View()
	id, _ := view.Keyspace(name)
	return !view.IsSuspended(id) &&
		slices.Contains(t.plan.Changes, declared.Change{
			Keyspace: name,
			Field:    "suspended",
			From:     "false",
			To:       "true",
		})
}
