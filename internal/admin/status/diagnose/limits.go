package diagnose

import "time"

// These constants limit what a node records about one keyspace's clients and slow requests. The
// records of a keyspace are kept in a Table.
const (
	// windowMinutes is the length of the window in which clients are counted, including the minute
	// under way.
	windowMinutes = 5
	// maxClients limits the tracked clients. A client's weight, which is the estimated CPU time of
	// its requests plus listWeight for each list, decides whether it stays tracked. A client with
	// more than 1/maxClients of the total weight always does.
	maxClients = 64
	// listWeight is added to a client's weight for each list, which is a read of a range of keys,
	// so that a client with cheap lists is not displaced by many writers.
	listWeight = 2500
	// maxLists and maxGets bound the ranges and the single keys that are tracked for one client.
	maxLists, maxGets = 4, 2
	// maxSlow limits the slow requests, at a node and in a Report. The keptSlowest slowest are not
	// displaced by newer ones, so an expensive request is not hidden by the requests that
	// it delays.
	maxSlow, keptSlowest = 16, 4
	// slowRetention is how long the record of a slow request is kept. That is long enough for an
	// operator to react to an alert.
	slowRetention = time.Hour
	// maxKeyBytes and maxNameBytes are where keys and names are cut off.
	maxKeyBytes, maxNameBytes = 127, 96
)

// These constants limit a Report, which merges the nodes' records for the operator.
const (
	// shownClients bounds the clients in a Report. The shownListers clients with the most lists are
	// among them, however cheap those lists are. shownReads bounds the keys and ranges that are
	// shown for one client, and shownCertificates bounds the certificates.
	shownClients, shownListers = 10, 3
	shownReads                 = 3
	shownCertificates          = 10
	// gatherTimeout is how long a Report waits for a node that does not answer.
	gatherTimeout = 2 * time.Second
)

// These constants are for the accounting of memory, in bytes.
const (
	// clientMemory and slowMemory are the size of one record with the text that it keeps alive,
	// rounded up. tableMemory is that of a table without records.
	clientMemory, slowMemory, tableMemory = 4 << 10, 2 << 10, 2 << 10
	// Once half of a node's limit is in use, a table grows only up to smallTableMemory. So
	// keyspaces with many clients leave memory for the others.
	smallTableMemory = 24 << 10
)

// The log of slow requests. Each limit is a burst of lines, and then one line per interval.
const (
	keyspaceLogBurst, keyspaceLogInterval = 5, 10 * time.Second
	nodeLogBurst, nodeLogInterval         = 100, 200 * time.Millisecond
)

// These constants govern the tracking of client certificates (certificates.go).
const (
	// expiryHorizon is how long before its end a certificate is listed. It is the same as for the
	// nodes' own certificates.
	expiryHorizon = 30 * 24 * time.Hour
	// closedRetention is how long a certificate counts as in use after its last connection. It
	// outlasts the alert's delay.
	closedRetention = 15 * time.Minute
	// minClosedRetention is that time for the shortest certificates. It outlasts the pause between
	// two scrapes.
	minClosedRetention = time.Minute
	// maxClosed bounds the certificates without a connection at a node, and maxClosedPerKeyspace
	// those of one keyspace.
	maxClosed, maxClosedPerKeyspace = 1024, 16
)
