package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/linkwire"
)

// Info describes a source.
//
// This file checks that a source can be followed. Identify does so for the whole source, and
// identifyServer for each new connection. A session is one attempt to call one member.
type Info struct {
	// Flotilla says that the source is a keyspace of flotilla, and not etcd.
	Flotilla bool
	// Version is etcd's version. For flotilla, it is the version of etcd that flotilla reports to
	// clients.
	Version   string
	ClusterID uint64
	Revision  int64
	// Size is the size of the database, and Quota its limit, in bytes. Quota is 0 before etcd 3.6,
	// which does not report it.
	Size, Quota int64
	// Fenced says that the source has etcd's alarm CORRUPT, and so refuses writes.
	Fenced bool
	// Identity is what a keyspace of flotilla tells about itself, such as its tenant id. It is zero
	// for etcd.
	linkwire.Identity
	// TookOverWithAuth says that the source has taken over from another (Identity.Attempt), and has
	// Auth on. Until that link ends, no client can turn its Auth on or off.
	TookOverWithAuth bool
}

// String names the server, as in "etcd 3.4.23".
func (i Info) String() string {
	if i.Flotilla {
		return "flotilla"
	}
	return "etcd " + i.Version
}

// Identify checks that the source can be followed with these credentials. It tries every member
// that the client has a URL for. Members may be down or without a leader, as long as one answers.
// Any other fault of a member is an error, because it would otherwise show only when the client has
// to turn to that member.
func (c *Client) Identify(ctx context.Context) (Info, error) {
	// The client remembers ("pins") the source's cluster id, and refuses a member with another one.
	// That error has the kind Replaced. If no id is pinned yet, the first member that answers
	// sets it.
	wasPinned := c.cluster.id.Load() != 0
	info, err := doValue(ctx, c, (*session).describe)
	if err != nil {
		return Info{}, err
	}

	// Try every member, so that a wrong URL or certificate shows now.
	others, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	return info, inParallel(others, len(c.members), func(ctx context.Context, i int) error {
		// view returns a client that uses only this member.
		_, err := c.members[i].view().Revision(ctx)
		switch kind := KindOf(err); {
		case kind == Unreachable, kind == NoLeader:
			return nil
		case kind == Replaced && !wasPinned:
			// Another member has set the id during this call. So the source was not replaced: the
			// members disagree with each other.
			return c.members[i].errorf(Unsupported, "the URLs name members of different clusters: %w",
				errors.Unwrap(err))
		}
		return err
	})
}

// describe returns the member's Info. It fails if the version is too old, or the credentials lack
// the role root.
func (s *session) describe(ctx context.Context) (Info, error) {
	status, err := s.status(ctx)
	if err != nil {
		return Info{}, err
	}

	var major, minor, patch int
	n, _ := fmt.Sscanf(status.Version, "%d.%d.%d", &major, &minor, &patch)
	if n < 2 || major != 3 || minor < 4 {
		return Info{}, s.member.errorf(
			Unsupported,
			"it is etcd %.20s: upgrade it to 3.4 or later, or use `flotilla keyspace import`",
			status.Version,
		)
	}

	// Check for the role root, which a link needs in order to fetch a snapshot. Listing the roles
	// needs root too, and is cheap.
	err = s.call(ctx, pb.Auth_RoleList_FullMethodName, &pb.AuthRoleListRequest{}, &pb.AuthRoleListResponse{})
	if err != nil {
		return Info{}, err
	}

	// AuthStatus is sent only to flotilla, because it crashes etcd 3.4 (see authReader.auth).
	identity := identityIn(status)
	var auth Auth
	if s.conn.isFlotilla && identity.Attempt != 0 {
		auth, err = authStatus(ctx, s.call)
		if err != nil {
			return Info{}, err
		}
	}

	revision, err := s.revision(ctx)
	return Info{
		Flotilla:  s.conn.isFlotilla,
		Version:   fmt.Sprintf("%d.%d.%d", major, minor, patch),
		ClusterID: s.member.cluster.id.Load(),
		Revision:  revision,
		Size:      status.DbSize,
		Quota:     max(status.DbSizeQuota, 0),
		Fenced:    len(fencesIn(status)) > 0,
		Identity:  identity,

		TookOverWithAuth: auth.Enabled,
	}, err
}

func (s *session) status(ctx context.Context) (*pb.StatusResponse, error) {
	var status pb.StatusResponse
	return &status, s.call(ctx, pb.Maintenance_Status_FullMethodName, &pb.StatusRequest{}, &status)
}

// identifyServer finds out whether the server is etcd or flotilla. It refuses a gRPC proxy, and
// kine, which emulates etcd's API on an SQL database. It tells them apart by their member lists,
// since all report a version of etcd. The caller holds connection.handshakeMu.
func (s *session) identifyServer(ctx context.Context) error {
	var list pb.MemberListResponse
	if err := s.call(ctx, pb.Cluster_MemberList_FullMethodName, &pb.MemberListRequest{}, &list); err != nil {
		return err
	}

	switch {
	case list.Header.GetClusterId() != 0:
		// A real etcd or flotilla. The other cases explain a missing cluster id.
	case slices.ContainsFunc(list.Members, func(m *pb.Member) bool { return m.Name == "kine" }):
		return s.member.errorf(Unsupported, "it is kine, which has no snapshots, no list of leases and no alarm to fence it with")
	case list.Header == nil:
		return s.member.errorf(Unsupported, "it is a gRPC proxy, which merges watches and caches reads: name the members of etcd themselves")
	default:
		// This may be flotilla, which hides its cluster id from a caller who has not logged in. Try
		// a read, which then fails with the real cause.
		if _, err := s.revision(ctx); err != nil {
			return err
		}
		return s.member.errorf(Unsupported, "it has no cluster id, so it only emulates etcd's API, as kine does")
	}

	if err := s.checkTenant(ctx); err != nil {
		return err
	}
	s.conn.identified = true
	// Only flotilla's members have peer URLs with the scheme quic.
	s.conn.isFlotilla = slices.ContainsFunc(list.Members, func(m *pb.Member) bool {
		return len(m.PeerURLs) > 0 && strings.HasPrefix(m.PeerURLs[0], "quic://")
	})
	return nil
}
