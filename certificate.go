package flotilla

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"time"

	"flotilla/internal/pause"
	"flotilla/quictransport/pki"
)

func (h *Host) tlsDir() string { return cmp.Or(h.cfg.TLSDir, filepath.Join(h.cfg.Dir, "tls")) }

// authority loads the cluster's certificate authority. It fails unless the key lies beside this node's certificate.
func (h *Host) authority() (*pki.Authority, error) { return pki.LoadCA(h.tlsDir()) }

// Certificates can be reloaded and the clock can be set, so the expiry is checked every expiryLook. An unchanged warning is repeated
// every expiryRepeat.
const (
	expiryLook   = time.Minute
	expiryRepeat = 24 * time.Hour
)

// watchExpiry logs that the node's certificate or its authority is about to expire or has expired, until the node closes.
func (h *Host) watchExpiry() {
	var said string
	var saidAt time.Time
	for {
		now, expiry := time.Now(), h.tls.Current().Expiry()
		level, wait := slog.LevelError, expiryLook
		if !now.After(expiry.At) {
			level, wait = slog.LevelWarn, min(wait, expiry.At.Sub(now)+time.Millisecond)
		}
		if warning := expiry.Warning(now); warning != "" && (warning != said || now.Sub(saidAt) >= expiryRepeat) {
			said, saidAt = warning, now
			h.log.Log(h.life, level, warning, "next", expiry.Next())
		}
		if pause.For(h.life, wait) != nil {
			return
		}
	}
}
