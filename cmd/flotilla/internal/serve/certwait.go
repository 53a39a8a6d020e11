package serve

import (
	"context"
	"errors"
	"time"

	"flotilla/quictransport/pki"
)

// awaitRenewal repeats a start that has failed with err, if time or a renewal can mend that without
// an operator. That is so if a certificate in a file has expired, or is not valid yet. It calls try
// whenever the files have changed, and returns the first result that is about something else.
//
// Once it waits, it goes on waiting whatever is wrong with the files, because a renewal may be half
// done. Each failure is logged, and is shown by `systemctl status`.
func (n *servedNode) awaitRenewal(ctx context.Context, err error, try func() error) error {
	if e := faultOfFile(err); e == nil || (e.Fault != pki.FaultExpired && e.Fault != pki.FaultNotYetValid) {
		return err
	}
	retry := time.NewTicker(certificateRetry)
	defer retry.Stop()
	for faultOfFile(err) != nil {
		n.log.Error("waiting for a valid certificate", "error", err)
		n.supervisor.waitingForRenewal(err)
		select {
		case <-n.renewed:
		case <-retry.C:
		case <-ctx.Done():
			return err
		}
		n.supervisor.waiting()
		err = try()
	}
	return err
}

// faultOfFile returns the cause of err if that is one of this node's certificate files, and not the
// certificate of a peer. Otherwise it returns nil.
func faultOfFile(err error) *pki.Error {
	if e, ok := errors.AsType[*pki.Error](err); ok && e.Path != "" {
		return e
	}
	return nil
}
