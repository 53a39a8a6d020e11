package testenv

import (
	"net"
	"testing"

	"flotilla/quictransport/quictest"
)

func TestBlocksLieBelowThePortsTakenAtRandom(t *testing.T) {
	if end := firstBlockPort + blocks*blockPorts; end > quictest.FirstPort {
		t.Errorf("the blocks go up to port %d", end-1)
	}
}

func TestBlockIsNotClaimedTwice(t *testing.T) {
	if claim, err := claimBlock(PortBlock(t)); err == nil {
		t.Errorf("claimed again; releasing it: %v", claim.Close())
	}
}

func TestPortInUseForUDPIsNotFree(t *testing.T) {
	base := PortBlock(t)
	busy, err := net.ListenPacket("udp", loopback(base+81))
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	if checkFree(loopback(base+81)) == nil {
		t.Error("a port that is in use for UDP counts as free")
	}
}
