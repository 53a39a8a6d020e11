package main

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/etcd/rig/syncs"
	"flotilla/internal/util/latency"
)

var (
	cloud      = flag.Bool("cloud", false, "fleets, beside: with -cloud-sync, -cloud-delay and TLS; it needs root and ip, and makes its own namespaces")
	cloudSync  = flag.Duration("cloud-sync", 2*time.Millisecond, "fleets, beside: time of a sync with -cloud")
	cloudDelay = flag.Duration(
		"cloud-delay",
		time.Millisecond,
		"fleets, beside: delay between nodes with -cloud, in each direction",
	)
)

// site is the environment of the benchmark "fleets": three simulated machines, with the speed of
// their disks and of their network. A fleet, the set of server processes that serves many tenants,
// runs there.
//
// By default, all three machines use this computer's loopback interface and its disk as they are.
// The flag -cloud imitates the slower disks and network of a cloud:
//
//   - Each machine gets a network namespace, and packets between the namespaces are delayed.
//   - Each sync is prolonged. For that, the servers are started by a syncs.Parent, a thread that
//     intercepts the syncs of its child processes.
type site struct {
	// places has the network of each machine. Place.Do runs a function in that network.
	places []rig.Place
	// syncDelay is the time that is added to each sync.
	syncDelay time.Duration
	// setting describes these conditions, as a label for the results.
	setting string
	// syncTime and roundTrip are what probe measured before any node ran.
	syncTime, roundTrip time.Duration
}

// withSite sets up the site according to the flags, measures it, and calls f with it.
func withSite(f func(*site) error) error {
	s := &site{places: []rig.Place{rig.Loopback{}, rig.Loopback{}, rig.Loopback{}}}
	if *withTLS {
		s.setting = "TLS"
	}
	if err := s.probe(); err != nil {
		return err
	}
	if !*cloud {
		return f(s)
	}

	return withNetwork(func(n *network.Network, places []rig.Place) error {
		if _, err := n.Inject(network.Fault{Delay: *cloudDelay}, allLinks); err != nil {
			return err
		}
		s.places = places
		s.setting = fmt.Sprintf("syncs of %v, %v between nodes, TLS", *cloudSync, *cloudDelay)
		if err := s.calibrate(); err != nil {
			return err
		}
		return f(s)
	})
}

// calibrate adjusts s.syncDelay until a sync takes the time given by -cloud-sync, give or take 10%.
// It gives up after ten tries.
func (s *site) calibrate() error {
	for range 10 {
		// Correct the delay by the difference between the wanted time and the last measured one,
		// and probe again.
		s.syncDelay = max(0, s.syncDelay+*cloudSync-s.syncTime)
		if err := s.probe(); err != nil || (s.syncTime-*cloudSync).Abs() <= *cloudSync/10 {
			return err
		}
	}
	return fmt.Errorf("a sync takes %v and not %v: the disk is too slow, or the machine too busy",
		s.syncTime, *cloudSync)
}

// probe measures the time of a sync and of a round trip between two machines, and stores both in s.
func (s *site) probe() error {
	parent, err := syncs.NewParent(s.syncDelay)
	if err != nil {
		return err
	}
	s.syncTime, err = parent.Probe(*dir)
	if err == nil {
		s.roundTrip, err = roundTrip(s.places[0], s.places[1])
	}
	return errors.Join(err, parent.Close())
}

// roundTrip returns the median time of a datagram from a to b and back.
func roundTrip(a, b rig.Place) (time.Duration, error) {
	var ends [2]*net.UDPConn
	for i, place := range []rig.Place{a, b} {
		err := place.Do(func() (err error) {
			ends[i], err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(place.Addr(), 0)))
			return err
		})
		if err != nil {
			return 0, err
		}
		defer ends[i].Close()
	}

	// Time 51 round trips. The number is odd, so that the median is one of them.
	took, datagram := make([]float64, 51), make([]byte, 100)
	for n := range took {
		began := time.Now()
		// The datagram goes from a to b, and then from b to a.
		for i, from := range ends {
			to := ends[1-i]
			_, err := from.WriteTo(datagram, to.LocalAddr())
			err = errors.Join(err, to.SetDeadline(began.Add(rig.Timeout)))
			if err == nil {
				_, err = to.Read(datagram)
			}
			if err != nil {
				return 0, fmt.Errorf("time a round trip: %w", err)
			}
		}
		took[n] = float64(time.Since(began))
	}
	return time.Duration(latency.Quantile(took, 0.5)), nil
}

// options returns the options for starting a cluster of system (flotilla or etcd) at the site. Its
// nodes will be child processes of parent.
func (s *site) options(system *rig.Program, parent *syncs.Parent) rig.Options {
	o := options(system)
	o.Secure = *withTLS || *cloud
	o.Places = s.placesUnder(parent)
	return o
}

// placesUnder returns the site's places, for nodes that are child processes of parent.
func (s *site) placesUnder(parent *syncs.Parent) (places []rig.Place) {
	for _, place := range s.places {
		places = append(places, parentedPlace{place, parent})
	}
	return places
}

// parentedPlace is a Place whose processes are started by parent's thread, so that their syncs are
// counted and delayed.
type parentedPlace struct {
	rig.Place
	parent *syncs.Parent
}

func (p parentedPlace) Do(f func() error) error {
	return p.parent.Do(func() error { return p.Place.Do(f) })
}
