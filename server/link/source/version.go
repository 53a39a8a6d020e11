package source

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// oldestMinor stands for etcd 3.4, the oldest version that can be followed.
const oldestMinor = 4

// ClusterMinor returns the minor version that every member of an etcd has at least, such as 5 for
// 3.5. That includes the members that are down or that no endpoint names, and the version that a
// downgrade is going to. If in doubt, it returns a lower one.
func (c *Client) ClusterMinor(ctx context.Context) (int, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (int, error) {
		status, err := s.status(ctx)
		if err != nil {
			return 0, err
		}
		return s.clusterMinor(ctx, status)
	})
}

// clusterMinor finds etcd's cluster version, which etcd raises only after it has seen every member
// run the new version.
//
// No gRPC call returns that version. GET /version does, but the client port need not serve HTTP. So
// clusterMinor infers it from the validation of a downgrade, a linearizable read that changes
// nothing. etcd accepts a downgrade only to the version just below the cluster's. clusterMinor
// begins with the member's own version, and goes down until a validation succeeds. For example, if
// a member runs 3.6, but a downgrade to 3.5 is refused and one to 3.4 is accepted, the cluster's
// version is 3.5.
func (s *session) clusterMinor(ctx context.Context, status *pb.StatusResponse) (int, error) {
	var minor int
	_, _ = fmt.Sscanf(status.Version, "3.%d", &minor) // any other text counts as the oldest version
	for ; minor > oldestMinor; minor-- {
		request := &pb.DowngradeRequest{Action: pb.DowngradeRequest_VALIDATE, Version: fmt.Sprint("3.", minor-1)}
		switch err := s.call(ctx, pb.Maintenance_Downgrade_FullMethodName, request, &pb.DowngradeResponse{}); {
		case err == nil:
			return minor, nil
		case errors.Is(err, rpctypes.ErrGRPCDowngradeInProcess):
			return minor - 1, nil
		case KindOf(err) != Failed && KindOf(err) != Unsupported:
			// Failed and Unsupported mean that etcd has refused this version, so the loop tries the
			// next lower one. Any other error is no answer.
			return 0, err
		}
	}
	return oldestMinor, nil
}
