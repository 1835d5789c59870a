# A program with a sidecar, beside a cluster from the chart. Needs Kubernetes 1.29 or later.
# docs/use/failover.md shows how to create the user and the secret.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 2
  selector:
    matchLabels: { app: app }
  template:
    metadata:
      labels: { app: app }
    spec:
      initContainers:
        - name: slipring
          image: slipring:latest
          imagePullPolicy: IfNotPresent
          # The sidecar starts before the program, and stops after it.
          restartPolicy: Always
          args:
            - sidecar
            - --node=https://slipring:7379
            - --ca=/run/secrets/slipring/authority.pem
            - --user=sidecar
            - --password-file=/run/secrets/slipring/password
          # The kubelet cannot reach the loopback address of a pod, so the probe is a command.
          startupProbe:
            exec: { command: [slipring, health, "--node=127.0.0.1:7379"] }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          resources:
            requests: { cpu: 10m, memory: 20Mi }
            limits: { memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: slipring, mountPath: /run/secrets/slipring, readOnly: true }
      containers:
        - name: app
          image: app:latest
          env:
            # The program logs in with its own user.
            - { name: REDIS_URL, value: "redis://127.0.0.1:6379" }
      volumes:
        - name: slipring
          secret: { secretName: slipring-sidecar }
