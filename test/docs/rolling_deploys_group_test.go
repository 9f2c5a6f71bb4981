package docs

import (
	"strings"
	"testing"
)

func TestRollingDeployCanBeRolledBackAfterARebootAndAnUpgrade(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", restarts) // no command really runs
	onCanary := strings.NewReplacer(
		"consul-exec ", "consul-exec -nodes=web-01 ",
		"^app-", "^web-",
		"-min-healthy-time=2m", "-min-healthy-time=1ms")

	for _, id := range []string{"deploy-57", "reboot-12", "upgrade-13", "undo-57"} {
		runWithDeployScript(t, srv, onCanary.Replace(rolloutBlock(t, "-id="+id)), 0)
	}

	checkRunsPerNode(t, srv, "web", [3]int{4, 0, 0})
}

// The page advises this for machines that share a service.
func TestRollingRebootCanHaveAFloor(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", restarts) // no command really runs
	byService := strings.NewReplacer(
		"-deploy-group=reboot -node='^app-'", "-service-name=web -deploy-group=web-reboot",
		"-min-healthy-time=2m", "-min-healthy-time=1ms")

	runWithDeployScript(t, srv, byService.Replace(rolloutBlock(t, "-id=reboot-12")), 0)

	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}
