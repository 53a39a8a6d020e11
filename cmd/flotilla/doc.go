// Command flotilla runs the nodes of a cluster and talks to them.
//
// Each command has its own file. arrange.go orders the arguments for urfave/cli. settings.go resolves each flag from the
// command line, the environment, the configuration file and the defaults, in that order. exit.go maps errors to exit codes. The
// library packages take no settings from the environment. Package server describes how to add an administrative command.
//
// docs/INTERFACES.md specifies the flags, outputs and exit codes that scripts depend on; testdata/script tests them.
package main
