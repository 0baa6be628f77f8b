# The image of all examples. In the root of the repository:
#   docker build -f docs/examples/k8s/Dockerfile -t registry.example.com/orders-app:1 .
FROM python:3.15-slim
WORKDIR /app
COPY pyproject.toml README.md LICENSE build/
COPY src build/src
RUN pip install --no-cache-dir "./build[cli,model,metrics,s3]" fastapi uvicorn && rm -r build
COPY examples/shop shop
# Kubernetes can tell that a user is not root only from a number.
USER 10001
CMD ["uvicorn", "shop.app:app", "--host", "0.0.0.0", "--port", "8000", "--no-access-log"]
