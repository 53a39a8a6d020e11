package source

import (
	"context"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/linkwire"
)

// Standing is the identity and the write alarms of a source, as one of its members reports them.
//
// A link must notice if something else has taken its source's place, and has two ids for that:
//   - Every answer has a cluster id, as in etcd.
//   - A keyspace of flotilla also reports a tenant id, in its Identity. A restore keeps the tenant
//     id, but a keyspace that is created again gets a new one.
type Standing struct {
	linkwire.Identity
	ClusterID uint64
	// Fences has the member id of each alarm CORRUPT at the source. Such an alarm stops the
	// source's writes, so a link raises one when its keyspace takes over from the source.
	Fences []uint64
}

// Standing asks one member of the source, which answers from its own state. So the alarms may be
// out of date if that member is behind.
func (c *Client) Standing(ctx context.Context) (Standing, error) {
	return doValue(ctx, c, (*session).standing)
}

func (s *session) standing(ctx context.Context) (Standing, error) {
	status, err := s.status(ctx)
	if err != nil {
		return Standing{}, err
	}
	return Standing{identityIn(status), status.Header.GetClusterId(), fencesIn(status)}, nil
}

// identityIn returns the Identity that flotilla adds to etcd's status message, in fields that etcd
// does not know. It is zero if the source is etcd.
func identityIn(status *pb.StatusResponse) linkwire.Identity {
	return linkwire.ReadIdentity(status.ProtoReflect().GetUnknown())
}

// fencesIn returns the member ids of the alarms CORRUPT in a status. The status lists alarms as
// texts like "memberID:7 alarm:CORRUPT", with spaces that differ between versions.
func fencesIn(status *pb.StatusResponse) (members []uint64) {
	for _, text := range status.Errors {
		if words := strings.Fields(text); slices.Contains(words, "alarm:CORRUPT") {
			// If the member id is 0, the text leaves it out. The parse then fails and returns 0,
			// which is right.
			member, _ := strconv.ParseUint(strings.TrimPrefix(words[0], "memberID:"), 10, 64)
			members = append(members, member)
		}
	}
	return members
}

// ClusterID returns the cluster id that every answer of the source must have, or 0 if that id is
// not known yet.
func (c *Client) ClusterID() uint64 { return c.cluster.id.Load() }

// Tenant returns the tenant id that the source must have, or 0 if any is accepted.
func (c *Client) Tenant() uint64 { return c.cluster.tenant.Load() }

// Accept sets the cluster id and the tenant id that the source must have from now on, in place of
// those in the Config. They apply to c, and to all clients derived from c that talk to a
// single member.
func (c *Client) Accept(clusterID, tenant uint64) {
	c.cluster.tenant.Store(tenant)
	c.cluster.id.Store(clusterID)
}

// checkTenant returns an error if the source is a keyspace whose tenant id is not the expected one.
// The cluster id alone does not reveal a replaced source, because a cluster that is bootstrapped
// again with the same flags gives its keyspaces the same cluster ids.
//
// One check for each connection is enough. If another keyspace comes to answer on the same
// connection, it has another cluster id, which is checked in every answer.
func (s *session) checkTenant(ctx context.Context) error {
	want := s.member.cluster.tenant.Load()
	if want == 0 {
		return nil
	}
	got, err := s.standing(ctx)
	// etcd and keyspaces of version 0.4 report no tenant id, which reads as 0. They pass.
	if err == nil && got.Tenant != want && got.Tenant != 0 {
		return s.member.errorf(Replaced, "its keyspace was re-created: the tenant id is %x instead of %x",
			got.Tenant, want)
	}
	return err
}
