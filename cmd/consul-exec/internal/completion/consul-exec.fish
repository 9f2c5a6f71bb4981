# Completion of consul-exec for fish. A version of the program that lacks the flag
# -complete refuses it, so Tab never runs a command on the nodes.
function __consul_exec_complete
    set -l program (commandline -opc)[1]
    command -q $program; or set program consul-exec
    set -l reply ($program -complete (commandline -cp | string collect) 2>/dev/null </dev/null)

    if test "$reply[1]" = files
        set -l flag (string match -r -- '^-[^=]*=' $reply[2])
        set -l typed (commandline -ct | string replace -r -- '^-[^=]*=' '')
        # For an unknown command, fish completes files. Unlike __fish_complete_path, that knows ~.
        for path in (complete -C "__consul_exec_unknown $typed")
            printf '%s\n' "$flag$path"
        end
    else
        string join -- \n $reply[3..]
    end
end
complete -c consul-exec -f -a '(__consul_exec_complete)'
