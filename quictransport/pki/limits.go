package pki

import (
	"time"

	"flotilla/internal/util/certlife"
)

// Limits and lifetimes, each with its reason.
const (
	// NodeValidity is how long a node or client certificate is valid: short enough that a lost key
	// soon expires, long enough that a monthly renewal may fail twice.
	NodeValidity = 90 * 24 * time.Hour
	// CAValidity is how long a CA is valid. Its rotation touches every machine, so it is rare.
	CAValidity = 10 * 365 * 24 * time.Hour
	// backdate is how long before its issue a certificate becomes valid, so that it works
	// immediately on machines whose clocks are behind the CA's. IssuedAt relies on it for the
	// certificates of older versions too, so it never changes.
	backdate = certlife.Backdate
	// maxFile bounds what is read of one PEM file: a bundle of a hundred CAs fits.
	maxFile = 256 << 10
	// maxClusterName is the greatest length of a cluster's name. A certificate carries that name as
	// the host of a URI. With at most 63 characters, the limit of one DNS label, every x509 parser
	// accepts it as a host.
	maxClusterName = 63
)
