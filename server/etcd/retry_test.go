package etcd

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/internal/testutil/testenv"
)

func TestOnlyDefiniteFailuresAreRepeated(t *testing.T) {
	for code, want := range map[flotilla.Code]struct {
		repeated bool
		err      error
	}{
		flotilla.CodeUnknownOutcome: {false, rpctypes.ErrGRPCTimeout},
		flotilla.CodeTooLarge:       {false, rpctypes.ErrGRPCRequestTooLarge},
		flotilla.CodeNoLeader:       {true, rpctypes.ErrGRPCNoLeader},
		flotilla.CodeNotApplied:     {true, rpctypes.ErrGRPCNoLeader},
		flotilla.CodeUnreachable:    {true, rpctypes.ErrGRPCNoLeader},
		flotilla.CodeOverloaded:     {true, rpctypes.ErrGRPCRequestTooManyRequests},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx := testenv.Context(t, time.Second)
			calls := 0
			_, err := retry(
				&call{ctx: ctx, server: &Server{ctx: t.Context()}},
				time.Minute,
				func(context.Context) (int, error) {
					calls++
					return 0, &flotilla.Error{Code: code}
				},
			)
			if calls > 1 != want.repeated || !errors.Is(statusOf(err), want.err) || ctx.Err() != nil {
				t.Errorf("%v: %d calls, %v, context %v; want %v before the deadline",
					code, calls, statusOf(err), ctx.Err(), want)
			}
		})
	}
}
