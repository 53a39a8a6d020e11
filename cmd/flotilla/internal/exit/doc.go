// Package exit gives each error its exit code and the next step for the operator.
package exit
