package testenv

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"

	"flotilla/internal/sys/ports"
)

// The blocks lie below quictest.FirstPort. From there up, tests of any package take single ports at
// random, at any moment.
const (
	firstBlockPort = 10000
	blockPorts     = 100
	blocks         = 100
)

// PortBlock returns the first of 99 consecutive ports of 127.0.0.1, free for UDP and TCP, for
// programs that are told a base port.
//
// Such a program binds its ports long after they were found free, and again after a restart. So the
// block stays claimed until t ends, also against the tests of other processes: the claim is a
// socket that listens on the port after the block.
func PortBlock(t testing.TB) int {
	t.Helper()
	for _, i := range rand.Perm(blocks) {
		base := firstBlockPort + i*blockPorts
		if claim, err := claimBlock(base); err == nil {
			t.Cleanup(func() { _ = claim.Close() })
			return base
		}
	}
	t.Fatal("no free block of ports")
	return 0
}

func claimBlock(base int) (io.Closer, error) {
	last := base + blockPorts - 1
	claim, err := net.Listen("tcp", loopback(last))
	if err != nil {
		return nil, err
	}
	for port := base; port < last; port++ {
		if err := checkFree(loopback(port)); err != nil {
			return nil, errors.Join(err, claim.Close())
		}
	}
	return claim, nil
}

func checkFree(addr string) error {
	udp, tcp, err := ports.ListenBoth(addr)
	if err != nil {
		return err
	}
	return errors.Join(udp.Close(), tcp.Close())
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
