package main

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/etcd/rig/slowdisk"
	"flotilla/integration/etcd/rig/syncs"
	"flotilla/internal/util/latency"

	"golang.org/x/sys/unix"
)

var (
	cloud = flag.Bool("cloud", false,
		"table, disks, fleets, beside: a slow disk for each node, -cloud-delay and TLS; it needs root and up to 12 GiB, and makes its own namespaces")
	cloudWrite = flag.Duration("cloud-write", 3*time.Millisecond, "with -cloud: time of one write of a disk's device")
	cloudDelay = flag.Duration("cloud-delay", 400*time.Microsecond, "with -cloud: delay between nodes, in each direction")
)

// site is three simulated machines, with the speed of their disks and of their network.
//
// By default, all three use this computer's loopback interface and its disk as they are. The flag
// -cloud imitates the slower disks and network of a cloud:
//
//   - Each machine gets a network namespace, and packets between the namespaces are delayed.
//   - Each machine gets a disk of its own: ext4 on a slow device (package slowdisk).
//
// The flag -half-speed imitates slower CPUs (throttle.go).
type site struct {
	// places has the network of each machine. Place.Do runs a function in that network.
	places []rig.Place
	// disks has the directory of each machine's disk. It is empty without -cloud.
	disks []string
	// setting describes these conditions, as a label for the results.
	setting string
	// syncTime and roundTrip are what probe measured before any node ran.
	syncTime, roundTrip time.Duration
}

// withSite sets up the site according to the flags, measures it, and calls f with it.
func withSite(f func(*site) error) error {
	if !*cloud {
		s := &site{places: []rig.Place{rig.Loopback{}, rig.Loopback{}, rig.Loopback{}}, setting: setting()}
		return s.probeAndRun(f)
	}

	return withNetwork(func(n *network.Network, places []rig.Place) error {
		if _, err := n.Inject(network.Fault{Delay: *cloudDelay}, allLinks); err != nil {
			return err
		}
		disks, err := slowdisk.Mount(*dir, len(places), *cloudWrite)
		if err != nil {
			return err
		}
		words := fmt.Sprintf("ext4 on devices of %v, %v between nodes", *cloudWrite, *cloudDelay)
		*withTLS = true // On other addresses than loopback, flotilla requires it.
		s := &site{places: places, disks: disks.Dirs, setting: setting(words)}
		return errors.Join(s.probeAndRun(f), disks.Close())
	})
}

// probeAndRun measures the time of a sync and of a round trip between two machines, and calls f.
func (s *site) probeAndRun(f func(*site) error) (err error) {
	if s.syncTime, err = syncTime(s.dataDirs()[0]); err != nil {
		return err
	}
	if s.roundTrip, err = roundTrip(s.places[0], s.places[1]); err != nil {
		return err
	}
	fmt.Printf("Without load, a sync takes %.2f ms and a round trip between nodes %.2f ms.\n",
		inMs(s.syncTime), inMs(s.roundTrip))
	if *halfSpeed {
		s.setting = strings.TrimPrefix(s.setting+", half speed", ", ")
		return atHalfSpeed(func() error { return f(s) })
	}
	return f(s)
}

// dataDirs returns a directory on each disk that the nodes use.
func (s *site) dataDirs() []string {
	if len(s.disks) == 0 {
		return []string{*dir}
	}
	return s.disks
}

// probes is how often a sync or a round trip is timed. It is odd, so that the median is one of them.
const probes = 51

// syncTime returns the median time of overwriting one page of a file in dir, and syncing it.
func syncTime(dir string) (time.Duration, error) {
	file, err := os.CreateTemp(dir, "sync-probe-")
	if err != nil {
		return 0, err
	}
	defer os.Remove(file.Name())
	defer file.Close()

	took, page := make([]float64, probes), make([]byte, 4096)
	for i := range took {
		began := time.Now()
		_, err := file.WriteAt(page, 0)
		if err := errors.Join(err, unix.Fdatasync(int(file.Fd()))); err != nil {
			return 0, fmt.Errorf("time a sync: %w", err)
		}
		took[i] = float64(time.Since(began))
	}
	return time.Duration(latency.Quantile(took, 0.5)), nil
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

	took, datagram := make([]float64, probes), make([]byte, 100)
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
	o.Secure = *withTLS
	o.Disks = s.disks
	for _, place := range s.places {
		o.Places = append(o.Places, parentedPlace{place, parent})
	}
	return o
}

// parentedPlace is a Place whose processes are started by parent's thread, so that their syncs are
// counted.
type parentedPlace struct {
	rig.Place
	parent *syncs.Parent
}

func (p parentedPlace) Do(f func() error) error {
	return p.parent.Do(func() error { return p.Place.Do(f) })
}
