#compdef consul-exec
# Completion of consul-exec for zsh. A version of the program that lacks the flag
# -complete refuses it, so Tab never runs a command on the nodes.
_consul-exec() {
	local -a reply candidates
	local line="${(j: :)words[1,CURRENT-1]} $PREFIX"
	reply=("${(@f)$(${~words[1]} -complete "$line" 2>/dev/null </dev/null)}")

	if [[ $reply[1] == files ]]; then
		compset -P 1 '-*='
		_files
		return
	fi
	candidates=("${(@)reply[3,-1]//:/\\:}")
	candidates=("${(@)candidates/$'\t'/:}")
	_describe consul-exec candidates
}

if [[ $funcstack[1] == _consul-exec ]]; then
	_consul-exec "$@" # loaded from fpath
else
	# A new account has not turned completion on. -i skips insecure directories without a question.
	if (( ! $+functions[compdef] )); then
		autoload -Uz compinit
		compinit -i
	fi
	compdef _consul-exec consul-exec
fi
