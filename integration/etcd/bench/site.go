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
	cloud      = flag.Bool("cloud", false, "fleets: with -cloud-sync, -cloud-delay and TLS; it needs root and ip, and makes its own namespaces")
	cloudSync  = flag.Duration("cloud-sync", 2*time.Millisecond, "fleets: time of a sync with -cloud")
	cloudDelay = flag.Duration(
		"cloud-delay",
		time.Millisecond,
		"fleets: delay between nodes with -cloud, in each direction",
	)
)

// site is the three simulated machines on which a fleet, the nodes that serve many tenants, runs.
// It holds the speed of their disks and their network.
//
// Each place is the network of one machine. With -cloud, packets between the places are delayed,
// and syncDelay is added to each sync. That delay comes from a syncs.Parent, a thread that starts
// the nodes and intercepts their syncs. setting describes these conditions in the results.
type site struct {
	places    []rig.Place
	syncDelay time.Duration
	setting   string
	// syncTime and roundTrip are what probe measured before any node ran.
	syncTime, roundTrip time.Duration
}

// withSite runs f on this machine as it is, or as -cloud changes it.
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

// calibrate finds the added delay with which a sync takes -cloud-sync, to within a tenth.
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

// probe measures the time of a sync and of a round trip between two nodes.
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

// options describes a cluster at the site whose nodes are children of parent.
func (s *site) options(system *rig.Program, parent *syncs.Parent) rig.Options {
	o := options(system)
	o.Secure = *withTLS || *cloud
	for _, place := range s.places {
		o.Places = append(o.Places, parentedPlace{place, parent})
	}
	return o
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
