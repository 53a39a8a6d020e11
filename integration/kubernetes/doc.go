// Package kubernetes runs real kube-apiservers on keyspaces. scripts/kubernetes.sh builds the
// programs and starts its tests.
package kubernetes
