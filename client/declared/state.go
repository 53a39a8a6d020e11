package declared

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// State is the current state of everything in a cluster that a File can declare. A File is the
// operator's description of the settings and keyspaces that the cluster should have, and is
// compared with a State to find what must change. Level is the cluster's upgrade level. Standby
// says which other cluster it keeps copies of, if any.
type State struct {
	Level level.Level
	// Settings are those of the cluster.
	Settings map[string]string
	Standby  catalog.Standby
	// NodeLimits has the amounts that the flags of the answering node allow, by the name of the
	// setting that overrides each. An amount is 0 if it is not known.
	NodeLimits map[string]int64
	// Keyspaces has, by name, those of the requested keyspaces that exist.
	Keyspaces map[string]Actual
	// Deleted names the requested keyspaces that the cluster remembers deleting. It tells a
	// deliberate deletion from a loss: a keyspace that was lost with the nodes' disks is not in it.
	Deleted []string
	// Lifted names the requested keyspaces whose names were freed for another tenant.
	Lifted []string
}

// Actual is the state of one keyspace. Trust has the CAs whose clients it accepts. Open says that
// it accepts clients without a certificate, and Suspended that it accepts none at all.
type Actual struct {
	Group wire.GroupID
	// Tenant is the tenant id.
	Tenant uint64
	// Lineage is catalog.Group.LineageID.
	Lineage uint64
	// Quota and Size are in bytes. Both are 0 if no replica has answered.
	Quota, Size     int64
	Settings        map[string]string
	Trust           []*x509.Certificate
	Open, Suspended bool
	// TrustMissing says that a restore has brought the keyspace's data back, but not yet the CAs
	// that it trusted.
	TrustMissing bool

	// routes[i] says where the clients of Trust[i] go if they name no keyspace.
	routes []ops.TrustedCA
}

// Read returns the state of the cluster and of some keyspaces. It proposes nothing and wakes no
// keyspace. Its cost does not depend on how many other keyspaces there are.
func Read(ctx context.Context, c ops.Sender, names ...string) (*State, error) {
	var q ops.Declaration
	for _, name := range names {
		q.Keyspaces = append(q.Keyspaces, ops.DeclaredKeyspace{Name: name})
	}
	return read(ctx, c, q)
}

// ReadAll is like Read, for all keyspaces. It leaves out the old copies that a restore has
// replaced.
func ReadAll(ctx context.Context, c ops.Sender) (*State, error) {
	return read(ctx, c, ops.Declaration{All: true})
}

// Issuers returns the CAs of other clusters that any keyspace accepts. After an error it returns
// those that it has found so far.
func Issuers(ctx context.Context, c ops.Sender) (issuers []catalog.Issuer, _ error) {
	d, err := describe(ctx, c, ops.Declaration{All: true})
	for _, k := range d.Keyspaces {
		for _, issuer := range k.Issuers {
			if !slices.Contains(issuers, issuer) {
				issuers = append(issuers, issuer)
			}
		}
	}
	return issuers, err
}

func read(ctx context.Context, c ops.Sender, q ops.Declaration) (*State, error) {
	d, err := describe(ctx, c, q)
	if err != nil {
		return nil, err
	}
	return StateOf(&d)
}

// describe asks the cluster to describe the keyspaces of q. One request or reply may not hold them
// all, so it sends as many requests as it takes, and joins the replies.
func describe(ctx context.Context, c ops.Sender, q ops.Declaration) (all ops.Description, _ error) {
	// A reply may describe fewer keyspaces than were asked for. If q names keyspaces, rest has
	// those that are not described yet. If q asks for all (q.All), the node sets More while it has
	// further keyspaces, and the next request continues after the name q.After.
	rest := q.Keyspaces
	for {
		q.Keyspaces = nextBatch(rest)
		d, err := ops.Describe.Call(ctx, c, q)
		if err != nil {
			return all, err
		}

		described := len(d.Keyspaces)
		makesNoProgress := described == 0 && (d.More || len(rest) > 0)
		exceedsRequest := !q.All && described > len(q.Keyspaces)
		if makesNoProgress || exceedsRequest {
			return all, errors.New("the node's reply describes different keyspaces than the request named")
		}

		all = joinDescriptions(all, d)
		rest = rest[min(described, len(rest)):]
		if !d.More && len(rest) == 0 {
			return all, nil
		}
		q.After = all.Keyspaces[len(all.Keyspaces)-1].Name
	}
}

// joinDescriptions returns the reply latest, extended by the keyspaces of the earlier replies.
func joinDescriptions(earlier, latest ops.Description) ops.Description {
	// A reply reports the cluster's free capacity only if its own keyspaces need some, and 0
	// otherwise. So take the maximum.
	latest.FreeGroups = max(latest.FreeGroups, earlier.FreeGroups)
	latest.FreeTrustBytes = max(latest.FreeTrustBytes, earlier.FreeTrustBytes)
	latest.Keyspaces = append(earlier.Keyspaces, latest.Keyspaces...)
	return latest
}

// nextBatch returns the first keyspaces of list, until they fill a quarter of a request. The
// rest of the request leaves room for the last of them and for the cluster's settings.
func nextBatch(list []ops.DeclaredKeyspace) []ops.DeclaredKeyspace {
	n := 0
	for bytes := 0; n < len(list) && bytes < ops.MaxRequestBytes/4; n++ {
		bytes += ops.EncodedSize(&list[n])
	}
	return list[:n]
}

// StateOf converts a description, as a node sends it, to a State. The description may be that of
// another cluster.
func StateOf(d *ops.Description) (*State, error) {
	s := &State{
		Level:      d.Level,
		Settings:   byName(d.Settings),
		Standby:    d.Standby,
		NodeLimits: map[string]int64{settings.RequestBytes: d.RequestBytes, settings.TxnOps: d.TxnOps},
		Keyspaces:  map[string]Actual{},
	}
	for _, k := range d.Keyspaces {
		if k.Lifted {
			s.Lifted = append(s.Lifted, k.Name)
		}
		if k.Deleted {
			s.Deleted = append(s.Deleted, k.Name)
		}
		// Without a group, the keyspace does not exist.
		if k.Group == 0 {
			continue
		}

		a := Actual{
			Group:        k.Group,
			Tenant:       k.Tenant,
			Lineage:      k.Lineage,
			Quota:        k.Quota,
			Size:         k.Size,
			Settings:     byName(k.Settings),
			Open:         k.Open,
			Suspended:    k.Suspended,
			TrustMissing: k.TrustMissing,
		}
		for _, ca := range k.Trust {
			cert, err := x509.ParseCertificate(ca.DER)
			if err != nil {
				return nil, fmt.Errorf("read a CA of keyspace %s: %w", k.Name, err)
			}
			a.Trust = append(a.Trust, cert)
			a.routes = append(a.routes, ca)
		}
		s.Keyspaces[k.Name] = a
	}
	return s, nil
}

func byName(list []ops.Setting) map[string]string {
	values := map[string]string{}
	for _, s := range list {
		values[s.Name] = s.Value
	}
	return values
}
