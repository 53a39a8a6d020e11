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

// This file has the faults that move a keyspace from one of the run's two clusters (sites) to the
// other. The keyspace takes writes at one site, the source, and has a copy that follows it at the
// other, the standby. A switch makes the standby take the writes, and fences the source, which then
// refuses them. A planned switch loses no write. A forced switch goes ahead without the source, and
// may lose the latest writes. After either, swapRoles makes the old source the new standby.
//
// A run proceeds in steps, each with several faults at once. r.second holds the second site, and
// counts the switches. A judge is a named check whose rejection fails the run. r.eventually repeats
// a call until it succeeds, and has the given judge reject if that takes too long. The repeated
// calls include r.restartDue, which restarts the nodes that exited because of a fault that is now
// over. A switch may need those nodes.

const (
	// plannedMoves is the number of switches of each tenant in one step of the run's schedule. It
	// is odd, because the schedule assumes that the step swaps the roles of the sites.
	plannedMoves = 3
	// quietPeriod is how long no client may have written directly to the source before a switch. It
	// applies if the clients write through the standby, which forwards their writes.
	quietPeriod = "200ms"
	// A run must make at least one switch per switchInterval on average. Its schedule plans about
	// ten times as many.
	switchInterval = 5 * time.Minute
)

// switchResult is the JSON output of the command "keyspace switch". Final is the last revision that
// was taken over from the old source. Revision is the revision at which the new source goes on.
type switchResult struct {
	Switched bool
	Final    int64 `json:"final_revision"`
	Revision int64
}

// prepareSwitch returns the tenants that the fault f moves between the sites, or nil if f is no
// switch. It makes their standbys follow, and connects their clients to the right side. It runs
// before the faults of the step begin, so that those faults hit the switch itself and not its
// preparation.
//
// The first tenant, steady, lasts for the whole run. A planned switch also moves a second one,
// round. That is a new keyspace whose clients run only during this step, so that their whole
// history can be checked for linearizability.
func (r *run) prepareSwitch(ctx context.Context, f schedule.Fault, rng *rand.Rand) ([]*movingTenant, error) {
	if !f.Kind.Switches() {
		return nil, nil
	}
	steady := r.second.tenant
	tenants := []*movingTenant{steady}
	// With forward, the clients write through the standby. A CrashSwitch chooses that half
	// the time.
	forward := f.Variant == schedule.Forwarded || (f.Kind == schedule.CrashSwitch && rng.IntN(2) == 0)
	if f.Kind == schedule.Switch || f.Kind == schedule.CrashSwitch {
		// The suffix keeps the name from being a prefix of another tenant's name, because
		// discardCopies deletes keyspaces by prefix.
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
	return tenants, each(ctx, tenants, func(ctx context.Context, tenant *movingTenant) error {
		return r.follow(ctx, tenant, forward)
	})
}

// switchPlanned moves the tenants to the other site, back, and to the other site again. The judges
// of the clients' histories fail if any write is lost.
func (r *run) switchPlanned(ctx context.Context, fault *activeFault) error {
	// steady lasts for the whole run. round was made for this step. After the step its history is
	// judged, and it is deleted. The old copies of steady's keyspace are deleted then too.
	steady, round := fault.tenants[0], fault.tenants[1]
	fault.afterStep = func(ctx context.Context) error {
		err := r.awaitVerdictOnRound(ctx, round)
		// After a violation, the keyspaces are kept as evidence.
		if err != nil || len(r.load.Violations()) > 0 {
			return err
		}

		return errors.Join(
			r.discardCopies(ctx, round, round.name),
			r.discardCopies(ctx, steady, steady.name+"-replaced-"),
		)
	}
	moving, ctx := errgroup.WithContext(ctx)
	for i, tenant := range fault.tenants {
		rng := rand.New(rand.NewPCG(fault.Seed, uint64(i+1)))
		moving.Go(func() error {
			for range plannedMoves {
				if err := r.movePlanned(ctx, tenant, rng); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return moving.Wait()
}

// awaitVerdictOnRound stops the clients of round, and waits until their history has been judged.
func (r *run) awaitVerdictOnRound(ctx context.Context, round *movingTenant) error {
	judged := round.clients.EndRound()
	what := round.name + " is read back and judged"
	return r.eventuallyWithin(ctx, r.healTimeout+time.Minute, judgeSwitches, what, func(context.Context) error {
		select {
		case <-judged:
			return nil
		default:
			return errors.Join(errors.New("that goes on"), r.restartDue())
		}
	})
}

// movePlanned repeats a switch until it succeeds, and makes the old source the standby.
func (r *run) movePlanned(ctx context.Context, tenant *movingTenant, rng *rand.Rand) error {
	flags := []string{"--ignore-writers"}
	if tenant.forward {
		flags = []string{"--quiet-period", quietPeriod}
	}

	var result switchResult
	err := r.eventually(ctx, judgeSwitches, "a planned switch of "+tenant.name, func(ctx context.Context) (err error) {
		result, err = r.trySwitch(ctx, tenant, flags...)
		if err != nil {
			return errors.Join(err, r.checkFailedSwitch(ctx, tenant))
		}
		return nil
	})
	if err != nil {
		return err
	}

	tenant.clients.MoveTo(loadNodes(tenant.standby))
	if err := r.checkRefusal(ctx, tenant.source, tenant.name, "the fenced source"); err != nil {
		return err
	}
	r.second.planned.Add(1)
	return r.swapRoles(ctx, tenant, result, rng)
}

// trySwitch runs the command keyspace switch once, at the standby.
func (r *run) trySwitch(ctx context.Context, tenant *movingTenant, flags ...string) (result switchResult, _ error) {
	if err := r.restartDue(); err != nil {
		return result, err
	}
	out, err := tenant.standby.Output(
		ctx,
		tenant.standby.Members(),
		append([]string{"keyspace", "switch", tenant.name, "--yes"}, flags...)...,
	)
	if err == nil {
		err = json.Unmarshal([]byte(out), &result)
		if err == nil && !result.Switched {
			r.board.Reject(judgeSwitches, "a switch of %s has the exit code 0, and says: %s", tenant.name, out)
			err = errRejected
		}
	}
	if err != nil {
		r.second.failed.Add(1)
		r.logf("%v", err)
		return result, err
	}
	r.logf("%s has switched with %v at revision %d, and goes on at %d",
		tenant.name, flags, result.Final, result.Revision)
	return result, nil
}

// checkFailedSwitch checks that a switch whose command has failed comes to an end without a further
// command: either the source takes writes, or the switch turns out to be committed. It also updates
// the URLs with which the standby follows the source (its link), for the next try.
func (r *run) checkFailedSwitch(ctx context.Context, tenant *movingTenant) error {
	var refusal error
	err := r.eventually(
		ctx,
		judgeSwitches,
		"after a failed switch, a side of "+tenant.name+" takes writes",
		func(ctx context.Context) error {
			refusal = r.tryWrite(ctx, tenant.source, tenant.name)
			if refusal == nil {
				return nil
			}
			link, err := r.linkOf(ctx, tenant)
			if err == nil && link.State != "switched" {
				err = fmt.Errorf("the link is %+v, and the source says: %w", *link, refusal)
			}
			return errors.Join(err, r.restartDue())
		},
	)
	// If the source still refuses writes, the switch has been committed, and the link needs
	// no update.
	if err != nil || refusal != nil {
		return err
	}
	return tenant.tryFollow(ctx, tenant.forward)
}

// crashInSwitch is like switchPlanned, but during the first switch the leader of the standby kills
// itself at a crash point, a named place in its code.
func (r *run) crashInSwitch(ctx context.Context, fault *activeFault) error {
	// The crash runs as a fault of its own. The schedule can name only nodes of the main site. If
	// it names none, the standby is now at the other site, so take the nodes from there.
	crash := &activeFault{Fault: fault.Fault, nodes: fault.nodes, rand: fault.rand}
	if len(crash.nodes) == 0 {
		crash.nodes = r.second.cluster.Members()
	}

	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error {
		defer crash.ended.Store(true)
		return r.crash(ctx, crash)
	})
	both.Go(func() error {
		testbed.Sleep(ctx, 100*time.Millisecond) // The node needs a moment to read its crash point.
		return r.switchPlanned(ctx, fault)
	})
	err := both.Wait()
	fault.detail = strings.TrimSpace(fmt.Sprint(crash.nodes[0], " ", crash.detail))
	fault.noEffect = crash.noEffect
	return err
}

// loseSource kills the source or cuts it off, promotes the standby, and lets the source return.
// Clients at the source write there for as long as they can. The only writes that may be lost are
// those after the final revision that the switch announces.
func (r *run) loseSource(ctx context.Context, fault *activeFault) error {
	tenant := fault.tenants[0]
	// copied is a revision that the standby is known to have before the source is lost.
	var copied int64
	err := r.eventually(
		ctx,
		judgeStandby,
		"the standby of "+tenant.name+" is current",
		func(ctx context.Context) (err error) {
			copied, err = r.compareKeys(ctx, tenant)
			return errors.Join(err, r.restartDue())
		},
	)
	if err != nil {
		return err
	}

	bringBack, err := r.takeSourceAway(fault, tenant)
	if err != nil {
		return err
	}

	// A source that is only cut off from the standby still answers the command.
	flags := []string{"--source-lost"}
	if fault.Kind != schedule.SourceKilled {
		flags = append(flags, "--ignore-writers")
	}

	var result switchResult
	err = r.eventually(
		ctx,
		judgeSwitches,
		"a switch of "+tenant.name+" without its source",
		func(ctx context.Context) (err error) {
			result, err = r.trySwitch(ctx, tenant, flags...)
			return err
		},
	)
	if err != nil {
		return err
	}

	fault.detail = fmt.Sprintf("at revision %d", result.Final)
	if result.Final < copied {
		r.board.Reject(judge.NothingLost, "the standby of %s had revision %d, and gives up all after %d",
			tenant.name, copied, result.Final)
		return errRejected
	}
	// Forwarded writes cannot be lost: they are acknowledged only once the standby has them.
	if !tenant.forward {
		// Tell the clients' judges which revisions the switch has given up.
		tenant.clients.Lose(result.Final, result.Revision)
	}

	tenant.clients.MoveTo(loadNodes(tenant.standby))
	if err := errors.Join(r.holdFault(ctx, fault), bringBack()); err != nil {
		return err
	}

	err = r.eventually(
		ctx,
		judgeOneWriter,
		"the source of "+tenant.name+" is fenced after its return",
		func(ctx context.Context) error {
			return errors.Join(r.tryRefusal(ctx, tenant.source, tenant.name), r.restartDue())
		},
	)
	if err != nil {
		return err
	}

	r.second.forced.Add(1)
	fault.afterStep = func(ctx context.Context) error {
		return r.discardCopies(ctx, tenant, tenant.name+"-replaced-")
	}
	return r.swapRoles(ctx, tenant, result, fault.rand, "--force")
}

// takeSourceAway kills the tenant's source or cuts the sites apart, as the fault's kind says.
func (r *run) takeSourceAway(fault *activeFault, tenant *movingTenant) (bringBack func() error, _ error) {
	if fault.Kind != schedule.SourceKilled {
		return r.network.Inject(network.Fault{Cut: true}, r.linksToOtherSite(r.cluster.Members()))
	}
	// If the schedule names no nodes, the source is now at the other site.
	lost := fault.nodes
	if len(lost) == 0 {
		lost = tenant.source.Members()
	}
	cluster.Kill(lost...)
	return func() error { return cluster.Start(lost...) }, nil
}

// swapRoles swaps the roles of the sites after a switch. It waits until the clients write at the
// new source, and makes the fenced old source its standby. Half the time the old keyspace becomes
// the standby in place. Otherwise the link is finished and the old keyspace is deleted first.
func (r *run) swapRoles(
	ctx context.Context,
	tenant *movingTenant,
	result switchResult,
	rng *rand.Rand,
	finishFlags ...string,
) error {
	tenant.source, tenant.standby = tenant.standby, tenant.source
	tenant.from, tenant.forward = "", false
	if err := r.awaitClientWrite(ctx, tenant, result.Revision); err != nil {
		return err
	}
	if rng.IntN(2) == 0 {
		finish := append([]string{"keyspace", "finish", tenant.name, "--yes"}, finishFlags...)
		what := "the link of " + tenant.name + " is finished"
		err := r.eventually(ctx, judgeSwitches, what, func(ctx context.Context) error {
			return errors.Join(r.restartDue(), tenant.source.Command(ctx, tenant.source.Members(), finish...))
		})
		if err != nil {
			return err
		}
		if err := r.retryCommandAt(ctx, tenant.standby, "keyspace", "delete", tenant.name, "--yes"); err != nil {
			return err
		}
	}
	return r.follow(ctx, tenant, rng.IntN(2) == 0)
}

// awaitClientWrite waits until the source has a revision above after, which shows that the clients
// write there. Without this check, a switch would pass even if the clients could not write at all.
func (r *run) awaitClientWrite(ctx context.Context, tenant *movingTenant, after int64) error {
	hasAdvanced := func(ctx context.Context, kv pb.KVClient) error {
		response, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("absent")})
		if err == nil && response.Header.Revision <= after {
			err = fmt.Errorf("it is at revision %d, and has switched at %d", response.Header.Revision, after)
		}
		return err
	}
	what := "the clients of " + tenant.name + " write after a switch"
	return r.eventually(ctx, judgeSwitches, what, func(ctx context.Context) error {
		return errors.Join(r.restartDue(), r.callSite(ctx, tenant.source, tenant.name, hasAdvanced))
	})
}

// checkSwitchCount fails the run if it has made too few switches for its length.
func (r *run) checkSwitchCount() error {
	if !r.has(schedule.Switch) || r.second.cluster == nil {
		return nil
	}
	took := time.Since(r.second.began)
	made := r.second.planned.Load() + r.second.forced.Load()
	due := int64(took / switchInterval)
	if made < due {
		r.board.Reject(judge.RealLoad, "%d switches were made in %v, and %d were due",
			made, took.Round(time.Second), due)
		return errRejected
	}
	return nil
}
