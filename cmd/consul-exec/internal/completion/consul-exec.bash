# Completion of consul-exec for bash. A version of the program that lacks the flag
# -complete refuses it, so Tab never runs a command on the nodes.
_consul_exec() {
	local kind word candidate
	COMPREPLY=()
	{
		read -r kind
		IFS= read -r word
		# Bash replaces only $2, the part of the word after the last "=" or ":".
		while IFS=$'\t' read -r candidate _; do
			COMPREPLY+=("${candidate#"${word%"$2"}"}")
		done
	} < <("${1/#\~/$HOME}" -complete "${COMP_LINE:0:COMP_POINT}" 2>/dev/null </dev/null)

	if [[ $kind == files ]]; then
		compopt -o default 2>/dev/null
	fi
}
complete -F _consul_exec consul-exec
