# An image that contains only the static binary and CA certificates. Build it from the repository's root:
#   docker build -f kvstore/packaging/Dockerfile -t kvstore .
FROM rust:1-alpine AS build
# An optimized build takes minutes; --build-arg PROFILE=dev is quicker.
ARG PROFILE=dist
RUN apk add --no-cache build-base ca-certificates
WORKDIR /build
COPY . .
RUN cargo install --locked --profile "$PROFILE" --features archive --path kvstore --root /built && mkdir /data

FROM scratch
COPY --from=build /built/bin/kvstore /kvstore
# For an archive over HTTPS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build --chown=1000:1000 /data /data
USER 1000:1000
VOLUME /data
EXPOSE 6379 7101 7201
# Defaults only: unlike KVSTORE_RESP and the like, these do not override a configuration file. They are not loopback
# addresses, so the node needs a password.
ENV KVSTORE_DEFAULT_DATA_DIR=/data KVSTORE_DEFAULT_RESP=0.0.0.0:6379 KVSTORE_DEFAULT_HTTP=0.0.0.0:7201
ENTRYPOINT ["/kvstore"]
CMD ["serve"]
