package readsinput

// This table is frozen, because each new row refuses commands that ran before: see "What was left out"
// in docs/internals/design.md.
//
// A row matches only if it knows every argument. It therefore leaves out each option with which the
// program may do without its input, such as --version, jq's -n, or dd's count, which may be 0.

// programDirs are the directories in which a name means the usual program.
const programDirs list = "/bin/ /usr/bin/ /usr/local/bin/"

// shells are the programs whose language the parser understands.
const shells list = "sh ash dash bash ksh ksh93 mksh zsh"

// suPrograms run a shell as another user.
const suPrograms list = "su runuser"

// nonReaders are the programs that at most look at the names in their arguments. They neither read a
// file, nor run a command with their own input.
const nonReaders list = `: [ basename chgrp chmod chown df dirname du echo file fuser ln ls lsof namei
	printf readlink realpath stat test true`

var wrappers = []wrapper{
	{names: "sudo", options: sudoOptions},
	{names: "doas", options: options{flags: "-n", valued: "-u", endAtOperand: true}},
	{names: "exec", options: options{flags: "-c -l", valued: "-a", endAtOperand: true}},
	{
		names: "env",
		options: options{
			flags:        "- -i --ignore-environment",
			valued:       "-u --unset -C --chdir",
			endAtOperand: true,
		},
	},
	{
		names: "timeout",
		options: options{
			flags:        "-v --verbose --foreground --preserve-status",
			valued:       "-k --kill-after -s --signal",
			endAtOperand: true,
		},
		operands: 1,
	},
	{
		names: "flock",
		options: options{
			flags: `-e -x --exclusive -s --shared -n --nb --nonblock --nonblocking -o --close
				-F --no-fork --verbose`,
			valued:       "-w --wait --timeout -E --conflict-exit-code",
			endAtOperand: true,
		},
		operands:   1,
		shellFlags: "-c --command",
	},
	{
		names: "runuser",
		options: options{
			flags:        "-m -p --preserve-environment",
			valued:       "-u --user " + suValued,
			endAtOperand: true,
		},
		needs: "-u --user", // without it, runuser is like su
	},
	{names: "nice", options: options{flags: digits, valued: "-n --adjustment", endAtOperand: true}},
	{
		names:   "ionice",
		options: options{flags: "-t --ignore", valued: "-c --class -n --classdata", endAtOperand: true},
	},
	{names: "nohup", options: options{endAtOperand: true}},
	{names: "setsid", options: options{flags: "-f --fork -w --wait", endAtOperand: true}},
	{names: "command", options: options{flags: "-p", endAtOperand: true}},
	{
		names: "time",
		options: options{
			flags:        "-a --append -p --portability -q --quiet -v --verbose",
			valued:       "-f --format -o --output",
			endAtOperand: true,
		},
	},
}

var readers = []reader{
	// These programs count anywhere.
	{names: shells, options: shellOptions, needs: "-s", operands: []operand{anyWords}},
	{names: shells, options: shellOptions, operands: []operand{dash}}, // "sh - FILE" runs FILE
	{names: shells, options: shellOptions, operands: []operand{stdinPath, anyWords}},
	{names: "python python3", options: pythonOptions, operands: []operand{dash, anyWords}},
	{names: "perl", options: perlOptions, operands: []operand{dash, anyWords}},
	{names: "ruby", options: rubyOptions, operands: []operand{dash, anyWords}},
	{names: "node", options: nodeOptions, operands: []operand{dash, anyWords}},
	{names: "tee", options: teeOptions, operands: []operand{anyWord, anyWords}},
	{names: "crontab", options: options{valued: "-u"}, operands: []operand{dash}},
	{
		names:   "dd",
		options: options{valued: "of bs ibs obs conv iflag oflag seek skip status", sources: "if"},
		needs:   "of",
	},
	{
		names: "tar",
		options: options{
			flags: `-x --extract --get -z --gzip --gunzip -j --bzip2 -J --xz --zstd -v --verbose -B -h -k
				-m -o -O -P -p --preserve-permissions --same-permissions --no-same-permissions
				--same-owner --no-same-owner --numeric-owner --overwrite --no-overwrite-dir
				--keep-old-files --skip-old-files --touch --acls --xattrs --wildcards`,
			valued: `-C --directory --strip-components --exclude --owner --group --transform --warning
				-I --use-compress-program`,
			sources:      "-f --file",
			firstIsFlags: true,
		},
		needs:    "-x --extract --get",
		operands: []operand{oneWords},
	},
	{
		names: "patch",
		options: options{
			flags: `-b --backup -E -f --force -l -N --forward -R --reverse -s --silent --quiet -t --batch
				-u --binary --dry-run --no-backup-if-mismatch --verbose --merge
				--ignore-whitespace`,
			valued:  "-p --strip -d --directory -F --fuzz -o --output -r --reject-file",
			sources: "-i --input",
		},
		operands: []operand{optionalWord}, // the file to change
	},
	{
		names: "xargs",
		options: options{
			flags:        "-0 --null -r --no-run-if-empty -t --verbose -x",
			valued:       "-d --delimiter -E -I -L -n --max-args -P --max-procs -s",
			attached:     "-i --replace -l",
			sources:      "-a --arg-file",
			endAtOperand: true,
		},
		operands: []operand{optionalWord, anyWords},
	},
	{
		names: "kubectl",
		options: options{
			valued:   "-n --namespace --context --kubeconfig -l --selector -o --output",
			attached: "--dry-run --force --force-conflicts --prune --server-side --validate --wait",
			sources:  "-f --filename",
		},
		needs:      "-f --filename",
		subcommand: "apply",
	},
	{
		names:    "cp",
		options:  options{flags: "-b -f --force -p -T -v --verbose", attached: "--backup"},
		operands: []operand{stdinPath, anyWord},
	},
	{
		names: "install",
		options: options{
			flags:    "-b -c -C -D -p -T -v --verbose",
			valued:   "-m --mode -o --owner -g --group",
			attached: "--backup",
		},
		operands: []operand{stdinPath, anyWord},
	},
	{names: "psql", options: psqlOptions, needs: "-f --file", operands: psqlOperands},

	// These filters count if their output goes to a file or a pipe.
	{names: "cat", when: ifRedirected, options: catOptions, operands: []operand{dashes}},
	{names: "tee", when: ifRedirected, options: teeOptions},
	{
		names:    "base64",
		when:     ifRedirected,
		options:  options{flags: "-d --decode -i --ignore-garbage", valued: "-w --wrap"},
		operands: []operand{dashes},
	},
	{names: "gzip gunzip zcat", when: ifRedirected, options: gzipOptions, operands: []operand{dashes}},
	{names: "xz", when: ifRedirected, options: xzOptions, operands: []operand{dashes}},
	{names: "zstd", when: ifRedirected, options: zstdOptions, operands: []operand{dashes}},
	{names: "sort", when: ifRedirected, options: sortOptions, operands: []operand{dashes}},
	{names: "envsubst", when: ifRedirected, operands: []operand{optionalWord}},
	{
		names:    "sed",
		when:     ifRedirected,
		options:  options{flags: sedFlags},
		operands: []operand{oneWord, dashes},
	},
	{
		names:    "sed",
		when:     ifRedirected,
		options:  options{flags: sedFlags, valued: sedScripts},
		needs:    sedScripts,
		operands: []operand{dashes},
	},
	{
		names: "jq",
		when:  ifRedirected,
		options: options{
			flags: `-a -c --compact-output -C -e --exit-status -j -M -r --raw-output -R --raw-input
				-s --slurp -S --sort-keys --tab`,
			valued: "--indent",
			paired: "--arg --argjson",
		},
		operands: []operand{optionalWord, dashes},
	},
	{
		names:    "tr",
		when:     ifRedirected,
		options:  options{flags: "-c -C --complement -d --delete -s --squeeze-repeats -t"},
		operands: []operand{anyWord, anyWords},
	},

	// These programs count only as the whole command.
	{names: shells, when: ifWhole, options: shellOptions},
	{names: "sudo", when: ifWhole, options: sudoOptions, needs: "-i --login -s --shell"},
	{names: suPrograms, when: ifWhole, options: suOptions, operands: []operand{optionalWord}},
	{names: "python python3", when: ifWhole, options: pythonOptions},
	{names: "perl ruby", when: ifWhole, options: options{flags: "-w"}}, // "perl -MJSON" tests for a module
	{names: "node", when: ifWhole},
	{names: "psql", when: ifWhole, options: psqlOptions, operands: psqlOperands},
	{
		names: "mysql mariadb",
		when:  ifWhole,
		options: options{
			flags: "--no-defaults --ssl --skip-ssl -C --compress",
			valued: `-D --database -h --host -P --port -S --socket -u --user --protocol --login-path
				--defaults-file --defaults-extra-file --ssl-mode --ssl-ca --ssl-cert --ssl-key
				--connect-timeout --default-character-set`,
			attached: "-p --password",
		},
		operands: []operand{optionalWord},
	},
	{
		names:    "sqlite3",
		when:     ifWhole,
		options:  options{flags: "-readonly"},
		operands: []operand{optionalWord},
	},
}

const (
	digits = " -0 -1 -2 -3 -4 -5 -6 -7 -8 -9"
	levels = digits + " --fast --best" // of compression

	suValued = "-g --group -G --supp-group"
	xzFlags  = "-c --stdout -d --decompress -e -f --force -q --quiet -v -z --compress --ultra" + levels

	sedFlags   = "-E -r --regexp-extended -n --quiet --silent -u --unbuffered -z --null-data"
	sedScripts = "-e --expression -f --file"
)

var (
	sudoOptions = options{
		flags:        "-E -H --set-home -i --login -k -n --non-interactive -P -s --shell -S --stdin",
		valued:       "-u --user -g --group -D --chdir -p --prompt",
		attached:     "--preserve-env",
		endAtOperand: true,
	}
	suOptions    = options{flags: "- -l --login -m -p --preserve-environment", valued: suValued}
	shellOptions = options{
		flags:        "-s -a -e -E -f -i -l --login -u -v -x --noprofile --norc --posix",
		valued:       "-o",
		endAtOperand: true,
	}

	pythonOptions = options{flags: "-B -E -I -O -q -s -S -u", valued: "-W -X", endAtOperand: true}
	perlOptions   = options{flags: "-T -w -W", valued: "-I", attached: "-M", endAtOperand: true}
	rubyOptions   = options{flags: "-w", valued: "-I -r", endAtOperand: true}
	nodeOptions   = options{valued: "-r --require --input-type", endAtOperand: true}

	catOptions  = options{flags: "-A -b -e -E -n -s -t -T -u -v"}
	teeOptions  = options{flags: "-a --append -i --ignore-interrupts -p", attached: "--output-error"}
	gzipOptions = options{
		flags: "-c --stdout -d --decompress -f --force -n --no-name -q --quiet -v --rsyncable" + levels,
	}
	xzOptions   = options{flags: xzFlags, valued: "-T --threads", attached: "--long"}
	zstdOptions = options{flags: xzFlags, valued: "--threads", attached: "-T --long"}
	sortOptions = options{
		flags:  "-b -d -f -g -h -M -n --numeric-sort -r --reverse -R -s -u --unique -V -z",
		valued: "-k --key -t --field-separator -S -T",
	}

	psqlOptions = options{
		flags: `-w --no-password -W --password -q --quiet -X --no-psqlrc -1 --single-transaction
			-A --no-align -t --tuples-only`,
		valued:  "-d --dbname -h --host -p --port -U --username -v --set --variable",
		sources: "-f --file",
	}
	psqlOperands = []operand{optionalWord, optionalWord} // the database and the user
)
