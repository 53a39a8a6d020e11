package quicsock

import "github.com/quic-go/quic-go"

// PacketBytes is the largest UDP payload that is sent, and the least that QUIC allows. It needs an
// MTU of 1,228 bytes with IPv4, and of 1,248 with IPv6.
const PacketBytes = 1200

// Config returns conf with packets of PacketBytes. Quic-go would otherwise look for the largest
// size that the path carries, and keep it when the path shrinks. It would then send the same full
// packet again for ever, while small ones keep the connection alive.
func Config(conf quic.Config) *quic.Config {
	conf.InitialPacketSize = PacketBytes
	conf.DisablePathMTUDiscovery = true
	return &conf
}
