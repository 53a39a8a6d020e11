package source

import (
	"context"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/link/linkwire"
)

// Standing is what one member says of the cluster or keyspace that it serves.
type Standing struct {
	linkwire.Identity
	ClusterID uint64
	// Fences has the member id of each alarm CORRUPT.
	Fences []uint64
}

// Standing asks one member, which answers from its own state. So the alarms may be out of date if
// that member is behind.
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

func identityIn(status *pb.StatusResponse) linkwire.Identity {
	return linkwire.ReadIdentity(status.ProtoReflect().GetUnknown())
}

// fencesIn reads the alarms in a status. Their texts are like "memberID:7 alarm:CORRUPT", with
// spaces that differ between versions.
func fencesIn(status *pb.StatusResponse) (members []uint64) {
	for _, text := range status.Errors {
		if words := strings.Fields(text); slices.Contains(words, "alarm:CORRUPT") {
			// The text leaves out a member id of 0, which is also what a failed parse returns.
			member, _ := strconv.ParseUint(strings.TrimPrefix(words[0], "memberID:"), 10, 64)
			members = append(members, member)
		}
	}
	return members
}

// ClusterID returns the cluster id that every answer must have, or 0 if there has been none.
func (c *Client) ClusterID() uint64 { return c.cluster.id.Load() }

// Tenant returns the tenant id that a keyspace must have, or 0 if any will do.
func (c *Client) Tenant() uint64 { return c.cluster.tenant.Load() }

// Accept replaces the Config's ClusterID and Tenant, for c and all its views.
func (c *Client) Accept(clusterID, tenant uint64) {
	c.cluster.tenant.Store(tenant)
	c.cluster.id.Store(clusterID)
}

// checkTenant refuses a keyspace that has the expected cluster id only because its cluster was
// bootstrapped again with the same flags. One check for each connection is enough, since any other
// keyspace that comes to serve on it has another cluster id.
func (s *session) checkTenant(ctx context.Context) error {
	want := s.member.cluster.tenant.Load()
	if want == 0 {
		return nil
	}
	got, err := s.standing(ctx)
	if err == nil && got.Tenant != want && got.Tenant != 0 {
		return s.member.errorf(Replaced, "its keyspace was re-created: the tenant id is %x instead of %x",
			got.Tenant, want)
	}
	return err
}
