"""Parts of shell lines that make builds and short programs cheap, here and in tests/clients."""

import shutil

_ONE_AT_A_TIME = 'flock "$(go env GOROOT)"' if shutil.which("flock") else ""
"""With an empty cache, simultaneous builds would each compile the standard library."""

GO = f"CGO_ENABLED=0 GOGC=400 {_ONE_AT_A_TIME} go"
GO_BUILD = f"{GO} build -trimpath"
QUICK_JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData"
QUICK_NPM = "export npm_config_audit=false npm_config_prefer_offline=true"
