package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"time"

	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file has the loads of "regions" in which one tenant sends one kind of request.

const failedRequestsName = "failed requests"

// trafficKeys is the number of keys that a traffic reads or overwrites.
const trafficKeys = 20

// traffic is what one tenant sends to one node.
type traffic struct {
	kind    workload.Kind
	bytes   int // of a value; 0 means the flag -value
	clients int
	rate    float64 // of all clients together; 0 means full speed
}

// through returns a load with this traffic for each of the clients.
func (t traffic) through(clients ...*clientv3.Client) (loads []*load) {
	mix := workload.Mix{Keys: trafficKeys}
	request := workload.Request{Kind: t.kind, Bytes: t.bytes}
	for _, client := range clients {
		loads = append(loads, newLoad(mix, request, t.rate, t.clients, pool{client}.asOneTenant()))
	}
	return loads
}

// playTogether plays all loads at once. A request that times out on a full path is a result, and
// no error.
func playTogether(ctx context.Context, length time.Duration, loads []*load) ([]workload.Result, error) {
	results := make([]workload.Result, len(loads))
	err := inParallel(len(loads), len(loads), func(i int) (err error) {
		results[i], err = loads[i].playDespiteFailures(ctx, sleepFor(length))
		return err
	})
	return results, err
}

// playFor plays the loads together for length times the flag -scale, and records failed requests.
func (m *meter) playFor(ctx context.Context, length time.Duration, loads []*load) ([]workload.Result, error) {
	length = min(time.Duration(*scale*float64(length)), *duration)
	endProfiles := m.profile(m.name)
	results, err := playTogether(ctx, length, loads)
	for _, r := range results {
		m.figures[failedRequestsName] += float64(r.Failed + r.Missed)
		for cause, n := range r.Causes {
			fmt.Printf("%s: %d failed: %s\n", m.name, n, cause)
		}
	}
	return results, errors.Join(err, endProfiles())
}

// setWorst records the lowest rate and the highest latencies among the results.
func (m *meter) setWorst(results []workload.Result) {
	worst := sample{rateName: math.MaxFloat64}
	for _, r := range results {
		worst[rateName] = min(worst[rateName], r.Rate())
		worst[medianName] = max(worst[medianName], inMs(r.All.P50))
		worst[p99Name] = max(worst[p99Name], inMs(r.All.P99))
	}
	maps.Copy(m.figures, worst)
}

// requestLoad is a load that is measured at each distance.
type requestLoad struct {
	name, title string
	at          role
	traffic     traffic
	// beside, if it has clients, runs meanwhile at theOtherFollower. Only its failures count.
	beside traffic
	// A round lasts this many round trips, and at least shortestRound.
	roundTrips int
	figures    []string
}

const shortestRound = 500 * time.Millisecond

// steadyPuts go to a follower, which may answer them before the leader has committed them. A read
// at another node must then wait for them.
var steadyPuts = traffic{kind: workload.Put, clients: 100, rate: 200}

var cleanLoads = []requestLoad{
	{
		name: "put", title: "put at the leader, 1 client",
		at: theLeader, traffic: traffic{kind: workload.Put, clients: 1},
		roundTrips: 3, figures: []string{medianName},
	},
	{
		name: "follower-put", title: "put at a follower, 1 client",
		at: aFollower, traffic: traffic{kind: workload.Put, clients: 1},
		roundTrips: 10, figures: []string{medianName},
	},
	{
		name: "follower-puts", title: "put at a follower, 16 clients",
		at: aFollower, traffic: traffic{kind: workload.Put, clients: 16},
		roundTrips: 10, figures: []string{rateName, medianName, p99Name},
	},
	{
		name: "follower-mixed", title: "read at a follower, 4 clients, beside 200 puts a second at the other",
		at: aFollower, traffic: traffic{kind: workload.Get, clients: 4}, beside: steadyPuts,
		roundTrips: 10, figures: []string{medianName, p99Name},
	},
	{
		name: "leader-mixed", title: "read at the leader, 4 clients, beside 200 puts a second at a follower",
		at: theLeader, traffic: traffic{kind: workload.Get, clients: 4}, beside: steadyPuts,
		roundTrips: 10, figures: []string{medianName, p99Name},
	},
	{
		name: "read", title: "read at a follower, 1 client",
		at: aFollower, traffic: traffic{kind: workload.Get, clients: 1},
		roundTrips: 5, figures: []string{medianName},
	},
	{
		name: "reads", title: "read at a follower, 100 clients",
		at: aFollower, traffic: traffic{kind: workload.Get, clients: 100},
		roundTrips: 8, figures: []string{rateName, p99Name},
	},
	// This comes last, because it changes the congestion window and the size of the values.
	{
		name: "puts", title: "put of 2.4 KB at the leader, 100 clients",
		at: theLeader, traffic: traffic{kind: workload.Put, bytes: 2400, clients: 100},
		roundTrips: 8, figures: []string{rateName, p99Name},
	},
}

// Under loss the tail matters. One client would make too few requests on a long path to have one,
// so latency is measured at a fixed rate.
var lossyLoads = []requestLoad{
	{
		name: "lossy-put", title: "put at the leader, 100 a second",
		at: theLeader, traffic: traffic{kind: workload.Put, clients: 200, rate: 100},
		roundTrips: 8, figures: []string{p99Name, medianName},
	},
	{
		name: "lossy-reads", title: "read at a follower, 100 clients",
		at: aFollower, traffic: traffic{kind: workload.Get, clients: 100},
		roundTrips: 8, figures: []string{rateName, p99Name},
	},
	{
		name: "lossy-puts", title: "put at the leader, 100 clients",
		at: theLeader, traffic: traffic{kind: workload.Put, clients: 100},
		roundTrips: 8, figures: []string{rateName, p99Name},
	},
}

func (w *world) requestLoads() []regionLoad {
	return append(w.atEachDistance(cleanLoads, 0), w.atEachDistance(lossyLoads, 1)...)
}

func (w *world) atEachDistance(loads []requestLoad, lossPercent float64) (all []regionLoad) {
	storeKeys := func(ctx context.Context, c *cluster) error { return fill(ctx, c.root, trafficKeys, *valueBytes) }
	for _, ms := range []int{2, 30, 80, 200} {
		p := path{roundTripMs: ms, mbit: 100, lossPercent: lossPercent}
		var lines []regionLoad
		for _, l := range loads {
			lines = append(lines, regionLoad{
				tableLoad: tableLoad{name: fmt.Sprint(l.name, "-", ms, "ms"), title: l.title, prepare: l.over(p)},
				figures:   l.figures,
			})
		}
		all = append(all, w.on(layout{path: p, fill: storeKeys}, lines...)...)
	}
	return all
}

func (l requestLoad) over(p path) preparer {
	length := max(time.Duration(l.roundTrips)*p.roundTrip(), shortestRound)
	if l.traffic.rate > 0 || l.beside.rate > 0 {
		length = max(length, time.Second) // for the hundred requests that a p99 needs
	}
	return withoutSetup(func(ctx context.Context, m *meter) error {
		leader, err := m.leader(ctx)
		if err != nil {
			return err
		}
		loads := l.traffic.through(m.direct.of(leader + int(l.at)))
		if l.beside.clients > 0 {
			loads = append(loads, l.beside.through(m.direct.of(leader+int(theOtherFollower)))...)
		}

		// While the other system had its turn, flotilla's group may have fallen asleep, and TCP has
		// shrunk its window. A request of each client undoes that.
		if _, err := playTogether(ctx, 20*time.Millisecond, loads); err != nil {
			return err
		}
		results, err := m.playFor(ctx, length, loads)
		if err != nil {
			return err
		}
		m.setWorst(results[:1])
		return m.stillLeads(ctx, leader)
	})
}
