# Build it at the root of the repository:
#   docker build -f examples/service/deploy/Dockerfile .
FROM golang:1.26 AS build
WORKDIR /src
COPY . .
RUN cd examples/service && CGO_ENABLED=0 go build -o /service . && mkdir /data

FROM gcr.io/distroless/static-debian13:nonroot
COPY --from=build /service /service
# A new volume of Docker gets the owner of this directory.
COPY --from=build --chown=65532:65532 /data /data
# By number: Kubernetes cannot tell from a name that the user is not root.
USER 65532:65532
ENTRYPOINT ["/service"]
