package integration

import "strconv"

// Restored restores an archive as a cluster of n nodes below dir, with this cluster's certificate authority. The first nodes get
// addrs; the others get new addresses.
func (c *Cluster) Restored(dir, file string, n int, addrs ...string) (*Cluster, error) {
	r := &Cluster{Dir: dir, bin: c.bin, certs: c.certs, restored: true}
	for id := range n {
		if err := r.Prepare(); err != nil {
			return nil, err
		}
		if id < len(addrs) {
			r.nodes[id].peer = addrs[id]
		}
	}
	for _, m := range r.nodes {
		if _, err := run(r.bin, "snapshot", "restore", file, "--data", r.DataDir(m.id), "--node-id", strconv.Itoa(m.id),
			"--initial-cluster", r.founders(), "--tls-dir", r.tlsDir(m.id)); err != nil {
			return nil, err
		}
	}
	return r, nil
}
