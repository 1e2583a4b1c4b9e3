# Nodes that are named after their addresses, and come and go in any number.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      app.kubernetes.io/name: shop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shop
    spec:
      automountServiceAccountToken: false # nodes ask DNS, not the API
      terminationGracePeriodSeconds: 70 # more than shutdown_s of zc.run, 60 s
      topologySpreadConstraints: # a lost machine takes as few nodes with it as possible
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: shop
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: shop:1 # your program, see ../shop; a new tag for each version, because "latest" is always pulled
          args: [node, --app, "shop:Finance"]
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: ZMQCLUSTER_NAME
              value: shop@$(POD_IP) # an IPv6 address stands in brackets
            - name: ZMQCLUSTER_TOPOLOGIES
              value: '{pods = {type = "KubernetesDNS", service = "shop-nodes", application_name = "shop"}}'
            - name: ZMQCLUSTER_HEALTH
              value: "[::]:9180" # IPv4 and IPv6
            - name: ZMQCLUSTER_COOKIE
              valueFrom:
                secretKeyRef: # kubectl create secret generic shop-cookie --from-literal=cookie="$(openssl rand -hex 24)"
                  name: shop-cookie
                  key: cookie
            - name: ZMQCLUSTER_STORE
              valueFrom:
                secretKeyRef: # where durable servers keep their state: postgresql://..., or copies
                  name: shop-store
                  key: url
                  optional: true
          ports:
            - name: nodes
              containerPort: 7100
            - name: health
              containerPort: 9180
          startupProbe:
            httpGet: {path: /startup, port: health}
            periodSeconds: 1
            failureThreshold: 120
          readinessProbe:
            httpGet: {path: /ready, port: health}
            periodSeconds: 2
            failureThreshold: 1
          livenessProbe:
            httpGet: {path: /live, port: health}
            periodSeconds: 10
          lifecycle:
            preStop: # time for load balancers to notice; then SIGTERM, and the workers leave for other nodes
              exec:
                command: [sleep, "3"]
          resources:
            requests: {cpu: 500m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
