// Package cmdline is the command line of the flotilla program, on top of urfave/cli. It finds the
// command, resolves its flags, and makes the help, the manual page and the completions from the
// same declarations. It knows nothing of clusters.
//
// It adds three things to urfave/cli. Flags may stand before or after arguments. A value comes from
// the flag, else from the environment, else from the YAML file of --config, else from the default,
// and an error names that source. And one run reports all wrong values, not only the first.
//
// # Adding a command
//
// Declare every flag with Text or Toggle, whatever its type, and wrap the function that does the
// work in Action:
//
//	&cli.Command{
//		Name: "ping", ArgsUsage: "NODE", Usage: "ask a node whether it is there",
//		Flags: []cli.Flag{cmdline.Text("count", "3", "ask `N` times"), cmdline.ConfigFlag()},
//		Action: cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
//			node, count := s.Argument(0, "node", 1, 99), s.Number("count", 1, 100)
//			if err := s.Err(); err != nil {
//				return err
//			}
//			return ping(ctx, node, count)
//		}),
//	}
//
// Action has counted the arguments against ArgsUsage. The readers of Settings return no errors but
// collect them, so read everything first, and call Err before anything is changed. The word in
// backquotes is the flag's placeholder; for FILE and DIR the shell completes paths. The flag above
// is also FLOTILLA_COUNT, and the key count in the file. A toggle that gives up data or overrides a
// safety check belongs in the list dangerous, which the environment cannot turn on.
//
// Action has also refused a blank value of any flag that has no default, unless the flag is in the
// list mayBeBlank. Add it there only if going without it drops no condition and no protection.
//
// A placeholder with a comma, like ID[,ID] or FILE[,FILE], makes the flag a list. Read it with
// Items, or with Paths if it names files. Any other flag takes one value, and the file may give it
// neither a mapping nor a list of several.
//
// Then list the command in the cli.App that Run gets, and give it an example with SetExamples and a
// group with SetLayout. Lists of commands show a Usage up to its first semicolon, so begin it with
// a summary of one short line.
//
// # Files
//
//	arrange.go      Run: finds the command, and separates its flags from its arguments
//	unknown.go      the errors for an unknown command or flag, with a suggestion
//	etcdwords.go    what takes the place of etcd's flags, and of etcdctl's flags and commands
//	layout.go       the groups in which commands and flags are shown
//	settings.go     declares flags, resolves them, and reads plain values
//	check.go        refuses blank values and mistaken paths, whatever their origin
//	values.go       reads sizes and addresses
//	lists.go        repeated flags, lists, and lists of paths
//	environment.go  the names of variables, the dangerous toggles, and warnings of stray variables
//	configfile.go   the YAML file
//	usage.go        the error of a wrong command line
//	help.go, man.go, markdown.go, completion.go
//	                --help, the manual page, the reference pages of docs, and the answers to Tab
package cmdline
