// Package age has the test that a cluster costs no more after many tenants have come and gone. It
// is alone in its package, because it measures the heap of the process.
//
//	go test -tags integration,long ./integration/age -v -tenants 2000
package age
