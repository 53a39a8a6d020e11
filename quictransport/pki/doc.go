// Package pki makes, stores, loads and checks the certificates of a flotilla cluster, and builds
// the TLS configurations of its connections. It hides x509 and file modes, and guarantees that:
//
//   - Loaded Credentials belong to the node or client that they were loaded for, were signed by
//     their own CA bundle and have not expired.
//   - Every TLS configuration built here demands TLS 1.3, a certificate on both sides, this CA
//     bundle only, and a name of the same cluster. Session tickets and 0-RTT are off. EtcdConfig
//     alone also speaks TLS 1.2.
//
// A name is one URI in the certificate: flotilla://CLUSTER/node/ID or flotilla://CLUSTER/client.
// Host names play no part in who a node is; they are in a node's certificate for browsers and HTTP
// clients only.
//
// A restricted client's URI goes on with its Rights: /read-only, /metrics, /keyspace/NAME or
// /keyspace/NAME/read-only. A proxy's is one of the last two, followed by /proxy. Only EtcdConfig
// and the configurations named WithRights admit such a certificate.
//
//	ca, err := pki.CreateCA("flotilla")
//	node, err := ca.IssueNode("flotilla", 1, []string{"127.0.0.1"}, pki.NodeValidity)
//	err = node.WriteDir("data/tls")
//	source, err := pki.OpenNode("data/tls", "flotilla", 1)
//	...
//	err = source.Reload() // new files, same process
package pki
