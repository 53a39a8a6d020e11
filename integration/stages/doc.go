// Package stages has the table that says what each operation does to a keyspace at each stage of
// its life (package internal/format/stage). Every cell is carried out by real nodes on simulated
// time.
//
//	go test -tags integration ./integration/stages -run 'Table/kept/resume' -v
package stages
