# Set this to true: likely mistakes, such as unknown keys, are then errors, not warnings.
strict: false

# The image is built from the Dockerfile of this repository; push it to a registry that your cluster reads.
image:
  repository: rmb-peer
  tag: ""                      # the version of this chart
  pullPolicy: IfNotPresent
imagePullSecrets: []
userId: 10001                  # user and group of the chart's containers; auto: the cluster assigns them, as OpenShift does
clusterDomain: cluster.local   # used if relay.domain is ""

# A relay: all replicas are one, on one store. It needs network, joinSecret, or --admission in args.
relay:
  enabled: true
  domain: relay.example.org    # HOST or HOST:PORT, where sites, relays and partners connect; "": only within the cluster
  network: ""                  # create the named network of this name, or adopt this relay's twins into it
  joinSecret: {name: "", key: invitation}  # instead, join a network: a secret with the output of `rmb-relay invite --relay`
  ownTls: null                 # TLS with the relay's own key; null: off with ingress or trustedProxies, else a network keeps its mode
  replicas: 2
  args: []                     # more flags of rmb-relay, such as ["--admission", "ticket"]
  trustedProxies: []           # addresses of your ingress, such as 10.0.0.0/8; else all clients count as one address
  redisSecret: {name: "", key: url}  # a secret with the URL of a store of your own, instead of valkey below
  redisReplicas: 0             # with redisSecret: replicas of that store that confirm each write (--redis-replicas)
  service: {type: ClusterIP, port: 8080, nodePort: null, externalTrafficPolicy: "", annotations: {}}
  keySecret: {name: "", key: key}    # a secret with the relay's key (--key-file); by default the key is in the store
  ingress:
    enabled: false
    className: ""
    tlsSecret: ""
    annotations:               # for ingress-nginx; give another controller the same limits
      nginx.ingress.kubernetes.io/proxy-body-size: 17m
      nginx.ingress.kubernetes.io/proxy-read-timeout: "120"
      nginx.ingress.kubernetes.io/proxy-send-timeout: "120"
  resources: {requests: {cpu: 100m, memory: 128Mi}}
  env: []                      # this and the next three as in a pod; the gateway and the bridge have them too
  envFrom: []
  volumes: []                  # [{name: nats, secret: {secretName: nats}}]
  volumeMounts: []             # [{name: nats, mountPath: /etc/nats}]
  podAnnotations: {}
  podLabels: {}
  podSpec: {}                  # merged into the pod's spec: nodeSelector, tolerations, affinity, priorityClassName and so on
  containerSecurityContext: {} # merged into the securityContext of the chart's containers
  serviceAccountName: ""       # an existing one, such as that of an AWS role; without one no token is mounted

# The relay's store.
valkey:
  enabled: true
  image: valkey/valkey:9.1-alpine
  passwordSecret: {name: "", key: password}  # a secret with a password that has no %; by default one is generated
  args: []                     # more flags of valkey-server, such as [--appendfsync, always]
  podAnnotations: {}
  podLabels: {}
  podSpec: {}
  containerSecurityContext: {}
  serviceAccountName: ""
  podManagementPolicy: ""      # set Parallel when you install: upgrades then also replace a pod that is not ready
  storage: 8Gi
  storageClass: ""
  maxMemory: 1gb               # in Valkey's units, not Gi; when it is full, senders get an error and nothing is thrown away
  resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 2Gi}}

# A gateway with a store of its own. Your services run beside it, in the same pod: their Redis is localhost:6379.
# With redisSecret it uses your Redis, has no volume, runs with --standby, and is updated without an outage.
gateway:
  enabled: false
  redisSecret: {name: "", key: url}  # a secret with a redis:// or redis+sentinel:// URL; give it to your services too
  redisReplicas: 0             # with redisSecret: replicas of that Redis that confirm each write (--redis-replicas)
  replicas: 1                  # with redisSecret: one pod is active, and the others are standbys
  maxMemory: ""                # without redisSecret: the limit of its Redis, such as 256MiB; at most a quarter of storage
  paused: false                # the pod runs neither the gateway nor your containers, so that you can restore its volume
  invitationSecret: {name: "", key: invitation}  # join with it; without mnemonicSecret, a new identity is kept in the volume
  mnemonicSecret: {name: "", key: mnemonic}  # kubectl create secret generic NAME --from-file=mnemonic=me.mnemonic
  relay: ""                    # without an invitation: wss://DOMAIN; by default the relay above, within the cluster
  args: []                     # more flags of rmb-peer
  containers: []               # as in a pod: [{name: calc, image: example/calc}]; they run as their image's user
                               # They can send and receive files, except with redisSecret: a standby takes none.
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  podLabels: {}
  podSpec: {}
  containerSecurityContext: {}
  serviceAccountName: ""
  podManagementPolicy: ""      # as for valkey
  storage: 1Gi
  storageClass: ""
  resources: {requests: {cpu: 100m, memory: 256Mi}}

# A bridge between NATS or S3 here and elsewhere, with the identity of a gateway that has run: the one above, or another.
bridge:
  enabled: false
  replicas: 1                  # above 1: one pod is active, and the others are standbys; each has its own volume
  standby: false               # run with --standby even with one replica, so that more can be added safely
  redisSecret: {name: "", key: url}  # a Redis for positions and the lease; without one, the lease is in NATS
  mnemonicSecret: {name: "", key: mnemonic}
  invitationSecret: {name: "", key: invitation}  # that gateway's invitation, if it has one
  settings: ""                 # the table [bridge], as text; kept in a secret, since it may hold logins
  relay: ""
  args: []                     # more flags of rmb-peer bridge, such as ["--iroh-relay", "https://iroh.example.org"]
  directPort: 0                # UDP port for direct links, such as 4711; objects above 64 MiB then wait for one
  hostNetwork: false           # use the node's addresses, so that other bridges can reach directPort; exposes /metrics too
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  podLabels: {}
  podSpec: {}
  containerSecurityContext: {}
  serviceAccountName: ""
  podManagementPolicy: ""      # as for valkey
  storage: 1Gi
  storageClass: ""
  resources: {requests: {cpu: 100m, memory: 384Mi}}
