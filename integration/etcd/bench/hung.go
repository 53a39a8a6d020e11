package main

import (
	"context"
	"fmt"
	"log"
	"strings"
	"time"

	"flotilla/internal/util/clientping"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const hungName = "hung"

// hungWay is one way in which clients reach the nodes.
type hungWay struct {
	title string
	// configure changes the configuration of a client that has all endpoints and nothing else set.
	// proxy is the address of HAProxy.
	configure func(cfg *clientv3.Config, proxy string)
}

var hungWays = [...]hungWay{
	{"all endpoints, no keep-alive", func(*clientv3.Config, string) {}},
	{"all endpoints, the printed keep-alive", func(cfg *clientv3.Config, _ string) {
		cfg.DialKeepAliveTime, cfg.DialKeepAliveTimeout = clientping.Interval, clientping.Timeout
	}},
	{"behind HAProxy, no keep-alive", func(cfg *clientv3.Config, proxy string) {
		cfg.Endpoints = []string{proxy}
	}},
}

// hungLoss is what the clients of one way have lost, in one round or in several.
type hungLoss struct {
	puts, failed int
	// shortLeases and longLeases count the lost leases of each TTL.
	shortLeases, longLeases int64
	// lastFailure is how long after the fault the last failed put began.
	lastFailure time.Duration
}

// addPuts counts the puts that began while a node hung, from frozenAt for hungLength.
func (l *hungLoss) addPuts(puts []timedPut, frozenAt time.Time) {
	for _, put := range puts {
		at := put.begin.Sub(frozenAt)
		if at < 0 || at > hungLength {
			continue
		}
		l.puts++
		if put.failed {
			l.failed++
			l.lastFailure = max(l.lastFailure, at)
		}
	}
}

func (l hungLoss) failedPercent() float64 { return 100 * float64(l.failed) / float64(max(1, l.puts)) }

// hungLosses has the loss of each of hungWays.
type hungLosses [len(hungWays)]hungLoss

// hung is the scenario that freezes a follower, and counts what clients lose that have it among
// their endpoints. Its load is light and it mostly waits, so it measures both systems and all ways
// at the same time.
func hung(ctx context.Context) error {
	if _, err := haproxyCommand(); err != nil {
		return err
	}
	var losses [len(systems)]hungLosses
	err := inParallel(len(systems), len(systems), func(i int) error {
		o := options(systems[i])
		o.Secure, o.PublicHealth = true, true
		return withCluster(ctx, o, func(ctx context.Context, c *cluster) error {
			for round := range hungRounds {
				if err := c.hungRound(ctx, &losses[i]); err != nil {
					return fmt.Errorf("%s: %w", systems[i].Name, err)
				}
				log.Printf("%s: round %d of %d is done", systems[i].Name, round+1, hungRounds)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	fmt.Print(hungTable(losses[0], losses[1]))
	return nil
}

// hungTable returns the table of docs/reference/performance.md.
func hungTable(ours, etcds hungLosses) string {
	var table strings.Builder
	fmt.Fprintf(&table, "| client | failed puts in %% | last failure in s | leases of %d s lost | of %d s |\n",
		shortLeaseSeconds, longLeaseSeconds)
	table.WriteString("|---|--:|--:|--:|--:|\n")
	for i, way := range hungWays {
		a, b := ours[i], etcds[i]
		fmt.Fprintf(&table, "| %s | %.1f / %.1f | %.1f / %.1f | %d / %d | %d / %d |\n", way.title,
			a.failedPercent(), b.failedPercent(),
			a.lastFailure.Seconds(), b.lastFailure.Seconds(),
			a.shortLeases, b.shortLeases,
			a.longLeases, b.longLeases)
	}
	return table.String()
}
