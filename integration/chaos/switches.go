package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

const (
	// plannedMoves is the number of switches of each tenant in one step. It is odd, as the planner
	// expects.
	plannedMoves = 3
	// quietPeriod is for how long the source must have had no writer of its own before a switch
	// with forwarding.
	quietPeriod = "200ms"
	// switchInterval is the time in which a run must have made one switch on average. Its plan has
	// about ten times as many.
	switchInterval = 5 * time.Minute
)

// switchResult is the output of keyspace switch.
type switchResult struct {
	Switched bool
	Final    int64 `json:"final_revision"`
	Revision int64
}

// prepareSwitch returns the tenants that f moves, with current standbys and the clients in their
// place. It runs before the faults of the step, so that those meet the switch. A planned switch
// also moves a new keyspace, whose whole history is checked for linearizability.
func (r *run) prepareSwitch(ctx context.Context, f schedule.Fault, rng *rand.Rand) ([]*movingTenant, error) {
	if !f.Kind.Switches() {
		return nil, nil
	}
	steady := r.standby.tenant
	tenants, forward := []*movingTenant{steady}, f.Variant == schedule.Forwarded ||
		f.Kind == schedule.CrashSwitch && rng.IntN(2) == 0
	if f.Kind == schedule.Switch || f.Kind == schedule.CrashSwitch {
		// The suffix keeps the name from being a prefix of another.
		round, err := r.newMovingTenant(
			ctx,
			r.tenants.newName()+"-round",
			steady.source,
			steady.standby,
			r.load.StartRoundTenant,
		)
		if err != nil {
			return nil, err
		}
		tenants = append(tenants, round)
	}
	return tenants, each(ctx, tenants, func(ctx context.Context, t *movingTenant) error {
		return r.follow(ctx, t, forward)
	})
}

// switchPlanned moves the tenants there, back and there again. The clients' judges allow for
// no loss.
func (r *run) switchPlanned(ctx context.Context, x *activeFault) error {
	steady, round := x.tenants[0], x.tenants[1]
	x.afterStep = func(ctx context.Context) error {
		judged := round.clients.EndRound()
		err := r.eventuallyWithin(
			ctx,
			r.healTimeout+time.Minute,
			judgeSwitches,
			round.name+" is read back and judged",
			func(context.Context) error {
				select {
				case <-judged:
					return nil
				default:
					return errors.Join(errors.New("that goes on"), r.restartDue())
				}
			},
		)
		// after a violation the keyspaces are evidence
		if err != nil || len(r.load.Violations()) > 0 {
			return err
		}

		return errors.Join(
			r.discardCopies(ctx, round, round.name),
			r.discardCopies(ctx, steady, steady.name+"-replaced-"),
		)
	}
	moving, ctx := errgroup.WithContext(ctx)
	for i, t := range x.tenants {
		rng := rand.New(rand.NewPCG(x.Seed, uint64(i+1)))
		moving.Go(func() error {
			for range plannedMoves {
				if err := r.movePlanned(ctx, t, rng); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return moving.Wait()
}

// movePlanned repeats a switch until it succeeds, and makes the old source the standby.
func (r *run) movePlanned(ctx context.Context, t *movingTenant, rng *rand.Rand) error {
	flags := []string{"--ignore-writers"}
	if t.forward {
		flags = []string{"--quiet-period", quietPeriod}
	}

	var result switchResult
	err := r.eventually(ctx, judgeSwitches, "a planned switch of "+t.name, func(ctx context.Context) (err error) {
		result, err = r.trySwitch(ctx, t, flags...)
		if err != nil {
			return errors.Join(err, r.checkFailedSwitch(ctx, t))
		}
		return nil
	})
	if err != nil {
		return err
	}

	t.clients.MoveTo(loadNodes(t.standby))
	if err := r.checkRefusal(ctx, t.source, t.name, "the fenced source"); err != nil {
		return err
	}
	r.standby.planned.Add(1)
	return r.turnAround(ctx, t, result, rng)
}

func (r *run) trySwitch(ctx context.Context, t *movingTenant, flags ...string) (result switchResult, _ error) {
	if err := r.restartDue(); err != nil {
		return result, err
	}
	out, err := t.standby.Output(
		ctx,
		t.standby.Members(),
		append([]string{"keyspace", "switch", t.name, "--yes"}, flags...)...,
	)
	if err == nil {
		err = json.Unmarshal([]byte(out), &result)
		if err == nil && !result.Switched {
			r.board.Reject(judgeSwitches, "a switch of %s has the exit code 0, and says: %s", t.name, out)
			err = errRejected
		}
	}
	if err != nil {
		r.standby.failed.Add(1)
		r.logf("%v", err)
		return result, err
	}
	r.logf("%s has switched with %v at revision %d, and goes on at %d", t.name, flags, result.Final, result.Revision)
	return result, nil
}

// checkFailedSwitch demands that a switch whose command has failed ends without a further command:
// either the source takes writes, or the switch turns out to be committed. It also brings the
// link's URLs up to date for the next try.
func (r *run) checkFailedSwitch(ctx context.Context, t *movingTenant) error {
	var refusal error
	err := r.eventually(
		ctx,
		judgeSwitches,
		"after a failed switch, a side of "+t.name+" takes writes",
		func(ctx context.Context) error {
			refusal = r.tryWrite(ctx, t.source, t.name)
			if refusal == nil {
				return nil
			}
			link, err := r.linkOf(ctx, t)
			if err == nil && link.State != "switched" {
				err = fmt.Errorf("the link is %+v, and the source says: %w", *link, refusal)
			}
			return errors.Join(err, r.restartDue())
		},
	)
	if err != nil || refusal != nil {
		return err
	}
	return t.tryFollow(ctx, t.forward)
}

// crashInSwitch is switchPlanned, while the leader of the standby kills itself at a step of the
// first switch.
func (r *run) crashInSwitch(ctx context.Context, x *activeFault) error {
	crash := &activeFault{Fault: x.Fault, nodes: x.nodes, rand: x.rand}
	if len(crash.nodes) == 0 {
		crash.nodes = r.standby.site.Members()
	}

	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error {
		defer crash.ended.Store(true)
		return r.crash(ctx, crash)
	})
	both.Go(func() error {
		testbed.Sleep(ctx, 100*time.Millisecond) // the node needs a moment to read its crash point
		return r.switchPlanned(ctx, x)
	})
	err := both.Wait()
	x.detail = strings.TrimSpace(fmt.Sprint(crash.nodes[0], " ", crash.detail))
	x.noEffect = crash.noEffect
	return err
}

// loseSource kills the source or cuts it off, promotes the standby, and lets the source return.
// Clients that are at the source write there for as long as they can, and only those of their
// writes may be missing that come after the announced revision.
func (r *run) loseSource(ctx context.Context, x *activeFault) error {
	t := x.tenants[0]
	var copied int64
	err := r.eventually(
		ctx,
		judgeStandby,
		"the standby of "+t.name+" is current",
		func(ctx context.Context) (err error) {
			copied, err = r.compareKeys(ctx, t)
			return errors.Join(err, r.restartDue())
		},
	)
	if err != nil {
		return err
	}

	lost := x.nodes
	if len(lost) == 0 {
		lost = t.source.Members()
	}

	end := func() error { return cluster.Start(lost...) }
	if x.Kind == schedule.SourceKilled {
		cluster.Kill(lost...)
	} else {
		end, err = r.network.Inject(network.Fault{Cut: true}, r.linksToOtherSite(r.cluster.Members()))
		if err != nil {
			return err
		}
	}

	var result switchResult
	err = r.eventually(
		ctx,
		judgeSwitches,
		"a switch of "+t.name+" without its source",
		func(ctx context.Context) (err error) {
			result, err = r.trySwitch(ctx, t, "--source-lost")
			return err
		},
	)
	if err != nil {
		return err
	}

	x.detail = fmt.Sprintf("at revision %d", result.Final)
	if result.Final < copied {
		r.board.Reject(judge.NothingLost, "the standby of %s had revision %d, and gives up all after %d",
			t.name, copied, result.Final)
		return errRejected
	}
	if !t.forward { // a forwarded write is acknowledged only once the standby has it
		t.clients.Lose(result.Final, result.Revision)
	}

	t.clients.MoveTo(loadNodes(t.standby))
	if err := errors.Join(r.holdFault(ctx, x), end()); err != nil {
		return err
	}

	err = r.eventually(
		ctx,
		judgeOneWriter,
		"the source of "+t.name+" is fenced after its return",
		func(ctx context.Context) error {
			return errors.Join(r.tryRefusal(ctx, t.source, t.name), r.restartDue())
		},
	)
	if err != nil {
		return err
	}

	r.standby.forced.Add(1)
	x.afterStep = func(ctx context.Context) error {
		return r.discardCopies(ctx, t, t.name+"-replaced-")
	}
	return r.turnAround(ctx, t, result, x.rand, "--force")
}

// turnAround waits until the clients write at the side that has taken over, and makes the fenced
// source its standby. Half the time that happens in place, and otherwise the link is finished and
// the old keyspace deleted first.
func (r *run) turnAround(
	ctx context.Context,
	t *movingTenant,
	result switchResult,
	rng *rand.Rand,
	finishFlags ...string,
) error {
	t.source, t.standby, t.from, t.forward = t.standby, t.source, "", false
	if err := r.awaitClientWrite(ctx, t, result.Revision); err != nil {
		return err
	}
	if rng.IntN(2) == 0 {
		finish := append([]string{"keyspace", "finish", t.name, "--yes"}, finishFlags...)
		err := r.eventually(ctx, judgeSwitches, "the link of "+t.name+" is finished", func(ctx context.Context) error {
			return errors.Join(r.restartDue(), t.source.Command(ctx, t.source.Members(), finish...))
		})
		if err != nil {
			return err
		}
		if err := r.retryCommandAt(ctx, t.standby, "keyspace", "delete", t.name, "--yes"); err != nil {
			return err
		}
	}
	return r.follow(ctx, t, rng.IntN(2) == 0)
}

// awaitClientWrite waits until the source has a revision above the given one. So no switch passes
// with clients that do nothing.
func (r *run) awaitClientWrite(ctx context.Context, t *movingTenant, after int64) error {
	return r.eventually(
		ctx,
		judgeSwitches,
		"the clients of "+t.name+" write after a switch",
		func(ctx context.Context) error {
			return errors.Join(r.restartDue(), r.callSite(
				ctx,
				t.source,
				t.name,
				func(ctx context.Context, kv pb.KVClient) error {
					response, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("absent")})
					if err == nil && response.Header.Revision <= after {
						err = fmt.Errorf("it is at revision %d, and has switched at %d",
							response.Header.Revision, after)
					}
					return err
				},
			))
		},
	)
}

// checkSwitchCount judges that the run has made enough switches for its length.
func (r *run) checkSwitchCount() error {
	if !r.has(schedule.Switch) || r.standby.site == nil {
		return nil
	}
	took := time.Since(r.standby.began)
	if made, due := r.standby.planned.Load()+r.standby.forced.Load(), int64(took/switchInterval); made < due {
		r.board.Reject(judge.RealLoad, "%d switches were made in %v, and %d were due",
			made, took.Round(time.Second), due)
		return errRejected
	}
	return nil
}
