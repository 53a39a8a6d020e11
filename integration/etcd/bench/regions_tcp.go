package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
)

// This file has the load of "regions" that shows what the tenants' bulk leaves to other traffic.

const tcpName = "MB/s of the TCP flow"

// tcpBesideBulk prepares rounds in which a TCP flow shares the path from the leader with five
// tenants' large values.
func tcpBesideBulk(ctx context.Context, c *cluster) (round, error) {
	loads := bulk.through(c.tenantsAt[leadingNode]...)
	prepare := underOneLeader(func(ctx context.Context, m *meter) error {
		flow, err := startTCPFlow(c.Places[leadingNode], c.Places[farNode])
		if err != nil {
			return err
		}
		defer flow.stop()
		// All flows need a few losses to find their shares.
		if _, err := playTogether(ctx, 3*time.Second, loads); err != nil {
			return err
		}

		before, began := flow.received.Load(), time.Now()
		results, err := m.playFor(ctx, 4*time.Second, loads)
		m.figures[tcpName] = float64(flow.received.Load()-before) / 1e6 / time.Since(began).Seconds()
		m.figures[bulkName] = bulk.megabytesPerSecond(results)
		return err
	})
	return prepare(ctx, c)
}

// tcpFlow sends as fast as its path allows.
type tcpFlow struct {
	sender, receiver net.Conn
	received         atomic.Int64
	running          sync.WaitGroup
}

func startTCPFlow(from, to rig.Place) (*tcpFlow, error) {
	var listener net.Listener
	err := to.Do(func() (err error) {
		listener, err = net.Listen("tcp", netip.AddrPortFrom(to.Addr(), 0).String())
		return err
	})
	if err != nil {
		return nil, err
	}
	defer listener.Close()

	f := new(tcpFlow)
	err = from.Do(func() (err error) {
		f.sender, err = net.DialTimeout("tcp", listener.Addr().String(), rig.Timeout)
		return err
	})
	if err != nil {
		return nil, err
	}
	f.receiver, err = listener.Accept()
	if err != nil {
		return nil, errors.Join(err, f.sender.Close())
	}

	// Both loops end with an error when stop closes the connections.
	f.running.Go(func() {
		for chunk := make([]byte, 64<<10); ; {
			if _, err := f.sender.Write(chunk); err != nil {
				return
			}
		}
	})
	f.running.Go(func() { _, _ = io.Copy(f, f.receiver) })
	return f, nil
}

// Write counts bytes that have arrived.
func (f *tcpFlow) Write(p []byte) (int, error) {
	f.received.Add(int64(len(p)))
	return len(p), nil
}

func (f *tcpFlow) stop() {
	_ = f.receiver.Close()
	_ = f.sender.Close()
	f.running.Wait()
}
