// Command chaos runs a cluster of real processes under faults, and judges what its clients saw. See scripts/chaos.sh.
package main
